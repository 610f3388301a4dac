"""Runs the manual's examples of nginx and of an identity provider. Arguments: the program and the page."""

import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from pathlib import Path

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

PROGRAM, PAGE = sys.argv[1:]
DEADLINE = 150
HOST = "live.app.example"
PAGE_ADDRESS = "192.0.2.1"
ORIGIN = "https://app.example"
ROLES = "[roles.chat]\npublish = 'chat.{user}'\nsubscribe = 'chat.{user}'\n[roles.staff]\n"
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ["old", "new"]}
# The first server plays the provider.
NGINX = """
user root; daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log access.log;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 8443 ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem; root .; }
    include site.conf;
}
"""


def example(language: str, containing: str) -> str:
    blocks: list[str] = re.findall(f"```{language}\n(.*?)```", Path(PAGE).read_text(), re.DOTALL)
    return next(block for block in blocks if containing in block)


def create_certificate(prefix: str = "") -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=test")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    hosts = x509.SubjectAlternativeName([x509.DNSName("localhost")])
    certificate = builder.add_extension(hosts, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    Path(f"{prefix}cert.pem").write_bytes(certificate.public_bytes(pem))
    Path(f"{prefix}key.pem").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


def publish_keys(*names: str) -> None:
    to_jwk = jwt.algorithms.ECAlgorithm.to_jwk
    keys = [{**to_jwk(KEYS[name].public_key(), as_dict=True), "kid": name} for name in names]
    Path("jwks.json").write_text(json.dumps({"keys": keys}))


def token(key: str) -> str:
    """Returns a token of almost the greatest length."""
    claims = {"iss": "https://login.example/", "aud": "tidings", "sub": "ann", "exp": time.time() + 600}
    return jwt.encode({**claims, "groups": "g" * 5_900}, jwt.Key.load(KEYS[key], "ES256"), headers={"kid": key})


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, Path("log").read_text()
        time.sleep(0.1)


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(port: int, *command: str, trusted: str = "cert.pem") -> Iterator[None]:
    variables = {**os.environ, "SSL_CERT_FILE": trusted, "SSL_CERT_DIR": "temp"}
    with Path("log").open("a") as log, subprocess.Popen(command, stderr=log, env=variables) as process:
        try:
            until(lambda: listens(port))
            yield
        finally:
            process.kill()


def connect() -> HTTPSConnection:
    return HTTPSConnection("localhost", timeout=DEADLINE, context=ssl.create_default_context(cafile="cert.pem"))


def ask(method: str, path: str, **headers: str) -> HTTPResponse:
    connection = connect()
    connection.request(
        method, path, b"hello" if method == "POST" else None, {"Host": HOST, "Origin": ORIGIN, **headers}
    )
    return connection.getresponse()


def publish(key: str) -> int:
    with ask("POST", "/v1/topics/chat.ann", Authorization=f"Bearer {token(key)}") as response:
        return response.status


def expect(stream: ssl.SSLSocket, text: str) -> None:
    received = b""
    while text.encode() not in received:
        part = stream.recv(4096)
        assert part, f"{text!r} is not in {received!r}"
        received += part


def send(stream: ssl.SSLSocket, text: str) -> None:
    """Sends a binary frame of at least 126 bytes, with a mask that changes nothing."""
    stream.sendall(b"\x82\xfe" + len(text).to_bytes(2) + bytes(4) + text.encode())


@contextmanager
def web_socket() -> Iterator[ssl.SSLSocket]:
    with closing(connect()) as connection:
        connection.connect()
        stream = connection.sock
        stream.sendall(
            f"GET /nats HTTP/1.1\r\nHost: {HOST}\r\nOrigin: {ORIGIN}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode()
        )
        expect(stream, "INFO ")
        yield stream


def users_stay_connected_through_a_rotation() -> None:
    until(lambda: publish("old") == 200)
    with web_socket() as page, ask("GET", f"/v1/topics/chat.ann/messages?access_token={token('old')}") as events:
        assert events.status == 200, events.read()
        send(
            page, f"CONNECT {json.dumps({'auth_token': token('old')})}\r\nSUB chat.ann 1\r\nSUB _INBOX.r 2\r\nPING\r\n"
        )
        expect(page, "PONG")
        assert publish("old") == 200
        expect(page, "hello")
        assert any(b"hello" in line for line in events)

        publish_keys("old", "new")
        until(lambda: publish("new") == 200)
        fresh = token("new")
        send(page, f"PUB $TIDINGS.token _INBOX.r {len(fresh)}\r\n{fresh}\r\n")
        expect(page, "user:ann")
        # An idle page must get traffic before nginx gives up on it.
        expect(page, "PING")
    assert ask("GET", "/metrics").status == 404
    assert "access_token" not in Path("access.log").read_text()


def is_online() -> bool:
    with ask("GET", "/v1/topics/chat.ann/members", Authorization=f"Bearer {token('new')}") as response:
        assert response.status == 200, response.read()
        return b"user:ann" in response.read()


def event_source_goes_offline_with_its_network(connection: HTTPConnection) -> None:
    until(lambda: not is_online())
    subprocess.run(["ip", "address", "add", PAGE_ADDRESS, "dev", "lo"], check=True)
    with closing(connection):
        connection.source_address = (PAGE_ADDRESS, 0)  # type: ignore[attr-defined]
        connection.request("GET", f"/v1/topics/chat.ann/messages?access_token={token('new')}", None, {"Host": HOST})
        events = connection.getresponse()
        assert b"subscribed" in events.readline() + events.readline()
        assert is_online()
        # With a route but no address, packets vanish without an error.
        subprocess.run(["ip", "address", "delete", f"{PAGE_ADDRESS}/32", "dev", "lo"], check=True)
        subprocess.run(["ip", "route", "replace", PAGE_ADDRESS, "dev", "lo"], check=True)
        started = time.monotonic()
        until(lambda: not is_online())
        print(f"an EventSource at port {connection.port} was offline after {time.monotonic() - started:.0f} s")


def main() -> None:
    create_certificate()
    publish_keys("old")
    Path("nginx.conf").write_text(NGINX)
    Path("site.conf").write_text(example("nginx", "").replace("/etc/ssl/live/", ""))
    site = example("toml", "http_hosts")
    key = example("toml", "jwks_url").replace("login.example/.well-known", "localhost:8443") + ROLES
    node = (8222, PROGRAM, "run", "--config", "tidings.toml", "--data-dir=none")
    with running(443, "nginx", "-p", str(Path.cwd()), "-c", "nginx.conf", "-e", "stderr"):
        Path("tidings.toml").write_text(key)
        with running(*node):
            refusal = ask("GET", "/nats")
            assert refusal.status == 421
            assert HOST.encode() in refusal.read()
            until(lambda: HOST in Path("log").read_text())
        Path("tidings.toml").write_text(site + key)
        with running(*node):
            users_stay_connected_through_a_rotation()
            event_source_goes_offline_with_its_network(HTTPConnection("127.0.0.1", 8222))
            retries = re.findall(r"tcp_retries2 = (\d+)", Path(PAGE).read_text())[0]
            Path("/proc/sys/net/ipv4/tcp_retries2").write_text(retries)
            event_source_goes_offline_with_its_network(connect())
        create_certificate("other-")
        with running(*node, trusted="other-cert.pem"):
            until(lambda: "invalid peer certificate" in Path("log").read_text())
            assert publish("new") == 503


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    main()
