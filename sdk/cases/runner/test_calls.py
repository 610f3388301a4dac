"""Runs the cases that consist of one call."""

import contextlib
import hashlib
import json
import re
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timedelta

import pytest
from clients import CLIENTS, Failure, read_cases, start_client
from nodes import PATIENCE, cluster

import tidings.blocking

SETTINGS = f"""
identities = [
    {{ name = "ann", role = "any", token = "sha256:{hashlib.sha256(b"hush/hush").hexdigest()}" }},
    {{ name = "guest", role = "any", anonymous = true }},
]
roles.any = {{ publish = [">"], subscribe = [">"], work = [">"], view = "everything" }}
"""


def for_each(file, applies=lambda client, case: True):
    """Runs a test for each case of a file, with each client to which the case applies."""
    pairs = [
        pytest.param(client, case, id=f"{client}-{name.replace(' ', '_')}")
        for name, case in read_cases(file).items()
        for client in CLIENTS
        if applies(client, case)
    ]
    return pytest.mark.parametrize(("client", "case"), pairs, indirect=["client"])


with_each_sdk = pytest.mark.parametrize("client", ["python", "typescript"], indirect=True)


@pytest.fixture(scope="module")
def clients():
    with contextlib.ExitStack() as stack:
        yield {name: stack.enter_context(contextlib.closing(start_client(name))) for name in CLIENTS}


@pytest.fixture
def client(clients, request):
    return clients[request.param]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("calls"), settings=SETTINGS) as (node,):
        yield node.client


@pytest.fixture(scope="module")
def peer(server):
    with tidings.blocking.connect(server) as agent:
        yield agent


@pytest.fixture
def topic():
    return uuid.uuid4().hex


@for_each("values", lambda client, case: client in case and "json" in case)
def test_value_arrives_with_its_meaning(client, case, server, peer, topic):
    expected = json.loads(case["json"])
    with peer.join(topic) as messages:
        client.publish(server, topic, case[client.name], False)
        assert messages.next(PATIENCE).json() == {"value": expected}
        if case.get("is_whole"):
            client.publish(server, topic, case[client.name], True)
            assert messages.next(PATIENCE).json() == expected


@for_each("values", lambda client, case: client in case and "refused" in case)
def test_value_is_refused_with_the_name_of_its_field(client, case, server, topic):
    with pytest.raises(Failure, match=re.escape(f'"{case["refused"]}"')) as refusal:
        client.publish(server, topic, case[client.name], False)
    assert not re.search("hush|7357", str(refusal.value))


@pytest.mark.parametrize("client", CLIENTS, indirect=True)
def test_received_values_are_sent_on_unchanged(client, server, peer, topic):
    values = {name: json.loads(case["json"]) for name, case in read_cases("values").items() if "json" in case}
    peer.publish(f"{topic}.source", values, keep=True)
    with peer.join(topic) as messages:
        client.forward(server, f"{topic}.source", topic)
        assert messages.next(PATIENCE).json() == values


@for_each("answers")
def test_request_returns_the_answer_or_fails_with_the_responder(client, case, server, peer, topic):
    with peer.join(topic) as questions, ThreadPoolExecutor() as pool:
        asking = pool.submit(client.ask, server, topic)
        questions.next(PATIENCE).reply(case["payload"], headers=case.get("headers"))
    if "error" in case:
        with pytest.raises(Failure, match=case["error"]):
            asking.result()
    else:
        assert asking.result() == case["payload"]


@for_each("addresses")
def test_address_is_used_or_refused(client, case, server, peer, topic):
    address = case["address"].replace("PORT", server.partition(":")[2])
    if "identity" in case:
        job = peer.job(client.submit(address, topic, {})["id"])
        assert job.info().sender.identity == case["identity"]
    else:
        with pytest.raises(Failure, match=r"is not (valid|the client address)|--server") as refusal:
            client.submit(address, topic, {})
        assert "hush" not in str(refusal.value)


@for_each("durations", lambda client, case: client in case)
def test_duration_is_stored_or_refused(client, case, server, peer, topic):
    options = {"name": client.literal("schedule"), "every": case[client.name]}
    if "milliseconds" in case:
        job = peer.job(client.submit(server, topic, options)["id"])
        assert job.delete().schedule.every == case["milliseconds"] / 1000
    else:
        with pytest.raises(Failure):
            client.submit(server, topic, options)


@for_each("options", lambda client, case: client in case)
def test_option_keeps_its_meaning_or_is_refused_by_name(client, case, server, topic):
    options = {case["option"]: case[client.name]}
    if "duplicate" in case:
        client.submit(server, topic, options)
        assert client.submit(server, topic, options)["duplicate"] == case["duplicate"]
    else:
        with pytest.raises(Failure, match=f"(?i){case['option']}"):
            client.submit(server, topic, options)


@with_each_sdk
def test_message_cannot_be_kept_for_no_time(client, server, topic):
    with pytest.raises(Failure, match=r"(?i)keep"):
        client.keep(server, topic, 0)


@with_each_sdk
def test_text_with_half_a_surrogate_pair_is_refused(client, server, topic):
    with pytest.raises(Failure, match="surrogate"):
        client.publish(server, topic, client.literal("a\ud83d"), True)


@with_each_sdk
@pytest.mark.parametrize("kind", ["error", "rejection"])
def test_returned_error_fails_the_job_at_once(client, kind, server, peer, topic):
    job = peer.submit(topic)
    with pytest.raises(Failure, match="the result cannot be sent"):
        client.return_error(server, topic, job.id, kind)
    assert (job.info().state, job.info().attempt) == ("failed", 1)


def last_sunday(year, month):
    last_day = date(year, month + 1, 1) - timedelta(days=1)
    return last_day - timedelta(days=last_day.isoweekday() % 7)


@for_each("times")
def test_job_is_due_at_the_time_that_was_meant(client, case, server, peer, topic):
    year = date.today().year + 1
    dates = {"NEXT": year, "SPRING": last_sunday(year, 3), "AUTUMN": last_sunday(year, 10)}
    case = {field: re.sub("|".join(dates), lambda word: str(dates[word[0]]), text) for field, text in case.items()}
    options = {field: client.literal(case[field]) for field in ("at", "zone", "cron") if field in case}
    options["at"] = case.get(client.name, options["at"])
    if "cron" in case:
        options["name"] = client.literal("schedule")
    job = peer.job(client.submit(server, topic, options)["id"])
    assert job.info().due == datetime.fromisoformat(case["due"])
