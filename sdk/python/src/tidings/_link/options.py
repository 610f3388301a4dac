"""The options of a connection. They have the names and meanings of those of `nats.connect`."""

import base64
import dataclasses
import importlib
import inspect
import os
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from nats.aio.client import ReconnectToServerHandler

from ..errors import InvalidError
from .addresses import Address
from .websocket import RequestHeaders

Callback = Callable[..., Coroutine[Any, Any, None]]
Secret = str | Callable[[], str | Awaitable[str | None]]
"""A function is called for each connection, so that the secret can change."""

_CREDENTIALS = ("token", "user", "password", "nkeys_seed", "nkeys_seed_str", "signature_cb", "user_credentials")


@dataclass(frozen=True, repr=False)
class Options:
    name: str | None = None
    no_echo: bool = False
    pedantic: bool = False
    inbox_prefix: str | bytes = "_INBOX"

    token: Secret | None = None
    user: Secret | None = None
    password: Secret | None = None
    nkeys_seed: str | None = None
    nkeys_seed_str: str | None = None

    tls: ssl.SSLContext | None = None
    tls_hostname: str | None = None
    tls_handshake_first: bool = False
    ws_connection_headers: RequestHeaders | None = None

    connect_timeout: float = 5
    ping_interval: float = 10
    max_outstanding_pings: int = 2
    allow_reconnect: bool = True
    reconnect_time_wait: float = 0.25
    max_reconnect_attempts: int = -1
    dont_randomize: bool = False
    reconnect_to_server_handler: ReconnectToServerHandler | None = None

    error_cb: Callback | None = None
    disconnected_cb: Callback | None = None
    reconnected_cb: Callback | None = None
    closed_cb: Callback | None = None
    discovered_server_cb: Callback | None = None
    lame_duck_mode_cb: Callback | None = None

    # These concern only `Agent.nats`.
    pending_size: int = 2 << 20
    flush_timeout: float | None = None
    drain_timeout: float = 30

    # These have no effect: nodes do not read the JWTs of NATS, and the others concern the inner workings of nats-py.
    user_credentials: object = None
    user_jwt_cb: object = None
    signature_cb: object = None
    verbose: bool = False
    flusher_queue_size: int = 0
    skip_subject_validation: bool = True

    @classmethod
    def of(cls, given: Mapping[str, Any], addresses: list[Address], scope: str | None) -> Self:
        """Adds the credentials of the scope, the addresses or the environment."""
        given = {name: value for name, value in given.items() if value is not None}
        if unknown := given.keys() - {field.name for field in dataclasses.fields(cls)}:
            raise TypeError(f"connect() got an unexpected keyword argument {min(unknown)!r}")
        arguments: dict[str, Any] = given | _credentials(addresses, scope, given)
        options = cls(**arguments)
        for name in ("error", "disconnected", "reconnected", "closed", "discovered_server", "lame_duck_mode"):
            if (callback := given.get(f"{name}_cb")) and not inspect.iscoroutinefunction(callback):
                raise InvalidError(f"{name}_cb must be a coroutine function")
        return options

    @property
    def login(self) -> object:
        """Is equal for agents that have the same name and credentials."""
        return [getattr(self, name) for name in ("name", *_CREDENTIALS)]

    @property
    def has_credentials(self) -> bool:
        """A scope is sent as a user, but proves nothing."""
        is_scope = isinstance(self.user, str) and self.user.startswith("scope=")
        return bool(self.token or self.nkeys_seed or self.nkeys_seed_str or (self.user and not is_scope))

    async def connect_fields(self, nonce: str | None) -> dict[str, object]:
        """Returns the content of `CONNECT`. `nonce` is the text that the node offers for a signature."""
        has_user = self.user is not None and self.password is not None
        secrets = {"user": self.user, "pass": self.password} if has_user else {"auth_token": self.token}
        fields = {
            "lang": "python3",
            "protocol": 1,
            "verbose": False,
            "headers": True,
            "no_responders": True,
            "name": self.name,
            "echo": not self.no_echo,
            "pedantic": self.pedantic,
            **{name: await reveal(secret) for name, secret in secrets.items()},
            **(self._signature(nonce) if nonce else {}),
        }
        return {name: value for name, value in fields.items() if value is not None}

    def _signature(self, nonce: str) -> dict[str, str]:
        seed = self.nkeys_seed_str or (self.nkeys_seed and Path(self.nkeys_seed).read_text())
        if not seed:
            return {}
        try:
            nkeys = importlib.import_module("nkeys")
        except ImportError as error:
            raise InvalidError("to log in with a key, install the package nkeys") from error
        key = nkeys.from_seed(bytearray(seed.strip().encode()))
        return {"nkey": key.public_key.decode(), "sig": base64.b64encode(key.sign(nonce.encode())).decode()}


async def reveal(secret: Secret | None) -> str | None:
    value = secret() if callable(secret) else secret
    return await value if inspect.isawaitable(value) else value


def _credentials(addresses: list[Address], scope: str | None, options: Mapping[str, Any]) -> dict[str, str]:
    is_given = not options.keys().isdisjoint(_CREDENTIALS)
    in_address = next((address.credentials for address in addresses if address.credentials), {})
    if scope is not None:
        if is_given or in_address:
            raise InvalidError("give either a scope or credentials: the role of an identity decides its scope")
        return {"user": f"scope={scope}", "password": ""}
    if "user" in options and "password" not in options:
        return {"password": os.environ.get("TIDINGS_PASSWORD", "")}
    if is_given:
        return {}
    token = os.environ.get("TIDINGS_TOKEN")
    return in_address or ({"token": token} if token else {})
