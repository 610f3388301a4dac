import contextlib
import itertools
import random

import pytest

from tidings._link.parser import LINE_BYTES_MAX, Parser


def parse(parts):
    found = []
    parser = Parser(lambda *message: found.append(message), found.append)
    for part in parts:
        parser.feed(part)
    return found


def random_operation(rng):
    """Returns the bytes of an operation, and what they mean."""
    if rng.random() < 0.2:
        line = rng.choice([b"PING", b"PONG", b'INFO {"a": "b c"}', b"-ERR 'Slow Consumer'"])
        return line + b"\r\n", line
    reply = rng.choice([b"", b"r.1"])
    headers = rng.choice([b"", b"NATS/1.0\r\nA: 1\r\n\r\n"])
    payload = b"".join(rng.choices([b"\r\n", b"MSG a 1 0\r\n", b"\xff", b"x" * 100], k=rng.randrange(4)))
    sizes = [b"%d" % size for size in ([len(headers)] if headers else []) + [len(headers + payload)]]
    line = b" ".join(filter(None, [b"HMSG" if headers else b"MSG", b"a.b", b"t7", reply, *sizes]))
    return line + b"\r\n" + headers + payload + b"\r\n", (b"t7", b"a.b", reply, payload, headers)


def cut(rng, data):
    cuts = sorted(rng.sample(range(len(data)), rng.randrange(min(len(data), 40))))
    return [data[start:end] for start, end in itertools.pairwise([0, *cuts, len(data)])]


def test_operations_are_the_same_however_the_bytes_are_cut():
    rng = random.Random(1)
    for _ in range(2000):
        encoded, meanings = zip(*(random_operation(rng) for _ in range(5)), strict=True)
        assert parse(cut(rng, b"".join(encoded))) == [*meanings]


def test_damaged_bytes_raise_nothing_but_value_errors():
    rng = random.Random(2)
    for _ in range(5000):
        data = bytearray(b"".join(random_operation(rng)[0] for _ in range(3)))
        for _ in range(3):
            data[rng.randrange(len(data))] = rng.choice(b" -019\r\n\xff")
        with contextlib.suppress(ValueError):
            parse(cut(rng, bytes(data)))


@pytest.mark.parametrize("data", [b"MSG a 1 -12\r\n", b"HMSG a 1 9 2\r\n", b"x" * (LINE_BYTES_MAX + 1)], ids=len)
def test_impossible_sizes_and_endless_lines_are_refused(data):
    with pytest.raises(ValueError, match=r"sizes|longer"):
        parse([data])
