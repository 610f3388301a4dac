"""Addresses, and the secrets in them."""

import itertools
import traceback
from urllib.parse import quote

import pytest

import tidings
from tidings._link.addresses import parse_addresses

SEPARATORS = [*"/#?@,:%[] ", "://", "\N{FULLWIDTH SOLIDUS}"]
SECRETS = [
    f"{start}{first}hush{second}hush"
    for start in ("hush", "7357")
    for first, second in itertools.product(SEPARATORS, repeat=2)
]
FORMS = ["nats://ann:{}@n1", "ann:{}@n1:4222", "{}@n1", "ws://{}@n1/nats", "n1,tls://ann:{}@n1,n1"]


def check_that_error_hides_secret(error):
    shown = "".join(traceback.format_exception_only(error)) + repr((error, error.__cause__, error.__context__))
    assert "hush" not in shown
    assert "7357" not in shown


@pytest.mark.parametrize("form", FORMS)
def test_secret_is_read_whole_or_refused_without_being_shown(form):
    for secret in SECRETS:
        for servers in (form.format(secret), [form.format(secret)], form.format(secret).split(",")):
            try:
                addresses = parse_addresses(servers)
            except tidings.InvalidError as error:
                check_that_error_hides_secret(error)
                assert "percent-encode" in str(error)
            else:
                assert all(address.url.split("/")[2] in ("n1", "n1:4222") for address in addresses)
                assert any(":".join(address.credentials.values()).endswith(secret) for address in addresses)
                assert "hush" not in repr(addresses)


def test_percent_encoded_password_may_have_any_character():
    for secret in SECRETS:
        (address,) = parse_addresses(f"ann:{quote(secret, safe='')}@n1")
        assert address.credentials == {"user": "ann", "password": secret}


@pytest.mark.parametrize("servers", ["ann:hush/hush", "ws://n 1?t=hush", "ws://n1?t=@hush"])
def test_error_about_another_part_of_an_address_shows_no_secret(servers):
    with pytest.raises(tidings.InvalidError) as refused:
        parse_addresses(servers)
    check_that_error_hides_secret(refused.value)


def test_host_without_a_port_gets_the_default_one():
    assert [address.url for address in parse_addresses("N1,TLS://[::1]")] == ["nats://n1:4222", "tls://[::1]:4222"]
