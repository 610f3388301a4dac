"""Which node an agent uses if the program names none. Each test has a network of its own, with its own port 4222."""

import contextlib
import os
import select
import signal
import subprocess
from pathlib import Path

import pytest
from nodes import PATIENCE, PROGRAM, python

USERS = {"root": 0, "ann": 4242, "bob": 4343, "tidings": 4444}
ANNS_PORT = 24464
HAS_OTHER_USERS = os.geteuid() == 0 and int(Path("/proc/self/uid_map").read_text().split()[2]) > max(USERS.values())

LISTENER = """
import socket
family = socket.AF_INET6 if ":" in host else socket.AF_INET
listener = socket.create_server((host, port), family=family, dualstack_ipv6=":" in host)
print("listening")
while True:
    client, _ = listener.accept()
    if hides:
        listener.close()
    client.sendall(b"INFO {}\\r\\n")
    if login := client.recv(4096):
        print("login", login)
        client.sendall(b"-ERR 'Authorization Violation: the listener has got a login'\\r\\n")
    if hides:
        break
"""
CONNECT = """
async def main():
    try:
        async with tidings.connect(**options) as agent:
            await agent.submit("work")
            print(f"port {agent.nats.connected_url.port}, jobs: {len(await agent.jobs())}")
    except tidings.TidingsError as error:
        print(type(error).__name__, error)
asyncio.run(main())
"""


class Machine:
    def __init__(self, directory, namespaces, processes):
        self._directory = directory
        self._namespaces = namespaces
        self._processes = processes

    def launcher(self, user):
        """The user keeps root's access to files, because the programs are in root's directories."""
        home = self._directory / user
        home.mkdir(exist_ok=True)
        os.chown(home, USERS[user], USERS[user])
        return [
            *("nsenter", f"--target={self._namespaces}", "--net", "--mount"),
            *("setpriv", f"--reuid={USERS[user]}", f"--regid={USERS[user]}", "--clear-groups"),
            *("--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"),
            *("env", f"HOME={home}", f"XDG_STATE_HOME={home}", "PYTHONDONTWRITEBYTECODE=1"),
        ]

    def python(self, user, code):
        return self._processes.enter_context(python(code, *self.launcher(user)))

    def start_node(self, user, *variables):
        subprocess.run([*self.launcher(user), *variables, PROGRAM, "start"], check=True, timeout=PATIENCE)

    def listen(self, user, host="127.0.0.1", port=4222, hides=False):
        """Starts a server that reports logins. With `hides`, it stops listening before it greets its first client."""
        listener = self.python(user, f"host, port, hides = {host, port, hides}{LISTENER}")
        assert listener.stdout.readline() == "listening\n"
        return listener

    def connect(self, user, **options):
        return self.python(user, f"options = {options}{CONNECT}").communicate(timeout=2 * PATIENCE)[0].strip()

    def crash_node(self, user):
        node = os.pidfd_open(int(next((self._directory / user).rglob("pid")).read_text()))
        signal.pidfd_send_signal(node, signal.SIGKILL)
        assert select.select([node], [], [], PATIENCE)[0]
        os.close(node)


@pytest.fixture
def machine(tmp_path):
    if not HAS_OTHER_USERS:
        pytest.skip("only the real root can run programs as other users")
    passwd = tmp_path / "passwd"
    passwd.write_text("".join(f"{name}:x:{uid}:{uid}::/:/bin/sh\n" for name, uid in USERS.items()))
    script = f"ip link set lo up && mount --bind {passwd} /etc/passwd && echo ready && read _"
    command = ["unshare", "--net", "--mount", "sh", "-c", script]
    with contextlib.ExitStack() as processes:
        holder = processes.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline()
        yield Machine(tmp_path, holder.pid, processes)
    for file in tmp_path.rglob("pid"):
        with contextlib.suppress(ValueError, ProcessLookupError):
            os.kill(int(file.read_text()), signal.SIGKILL)


def has_got_a_login(listener):
    listener.kill()
    return "login" in listener.stdout.read()


def test_listener_with_another_user_id_is_refused():
    """Works without a second user, because the agent is made to believe that it has another id than its listener."""
    code = "import socket\nlistener = socket.create_server(('127.0.0.1', 4222))\nos.geteuid = lambda: 4343\n"
    script = 'ip link set lo up && exec unshare --map-user=4242 "$0" "$@"'
    with python(f"{code}options = {{}}{CONNECT}", "unshare", "--map-root-user", "--net", "sh", "-c", script) as program:
        assert "belongs to the user" in program.stdout.read()


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", "::", "::ffff:127.0.0.1"])
def test_node_of_another_user_gets_no_token(machine, host):
    listener = machine.listen("bob", host)
    outcome = machine.connect("ann", token="secret")
    for part in ("DisconnectedError", "the user bob", "`tidings start`", "start=True", "TIDINGS_SERVER=4222"):
        assert part in outcome
    assert not has_got_a_login(listener)


def test_node_of_another_user_gets_no_token_after_it_has_stopped_listening(machine):
    # The agent cannot see this listener in advance, as if it had appeared just after the agent has looked.
    listener = machine.listen("bob", hides=True)
    blind = "tidings._link.sockets.listeners = lambda **_: {}\noptions = {'token': 'secret'}"
    assert machine.python("ann", blind + CONNECT).stdout.read().startswith("DisconnectedError")
    assert not has_got_a_login(listener)


@pytest.mark.parametrize(("user", "options"), [("ann", {}), ("root", {}), ("tidings", {}), ("bob", {"servers": 4222})])
def test_agent_logs_in_at_a_trusted_or_named_node(machine, user, options):
    machine.listen(user)
    assert machine.connect("ann", **options).endswith("the listener has got a login")


def test_personal_port_is_used_only_if_the_user_listens_there(machine):
    machine.start_node("ann")
    listener = machine.listen("root", port=ANNS_PORT)
    assert machine.connect("ann") == "port 4222, jobs: 1"
    assert not has_got_a_login(listener)
    listener.wait()
    machine.listen("ann", port=ANNS_PORT)
    assert machine.connect("ann").endswith("the listener has got a login")


def test_two_users_each_get_a_node_of_their_own(machine):
    assert machine.connect("bob", start=True) == "port 4222, jobs: 1"
    assert machine.connect("ann", start=True) == f"port {ANNS_PORT}, jobs: 1"
    assert machine.connect("ann") == f"port {ANNS_PORT}, jobs: 2"
    assert machine.connect("bob") == "port 4222, jobs: 2"


def test_user_whom_the_machines_node_refuses_learns_why_or_starts_a_node(machine):
    machine.start_node("root")
    refusal = machine.connect("ann")
    assert refusal.startswith("DeniedError")
    assert "admit" in refusal.partition("agent: ")[2]
    assert machine.connect("ann", start=True, token="secret").startswith("DeniedError")
    assert machine.connect("ann", start=True) == f"port {ANNS_PORT}, jobs: 1"


@pytest.mark.parametrize(("taker", "start"), [("bob", True), ("root", True), ("bob", False), ("root", False)])
def test_agent_finds_its_node_again_after_another_user_has_taken_the_port(machine, taker, start):
    machine.start_node("ann")
    code = f"""
        import signal
        async def main():
            async with tidings.connect(start={start}) as agent:
                job = await agent.submit("work")
                os.kill(os.getpid(), signal.SIGSTOP)
                while agent.nats.connected_url is None or agent.nats.connected_url.port == 4222:
                    await asyncio.sleep(0.01)
                print(agent.nats.connected_url.port, (await job.info()).state)
        asyncio.run(main())
    """
    agent = machine.python("ann", code)
    assert os.waitid(os.P_PID, agent.pid, os.WSTOPPED | os.WEXITED).si_code == os.CLD_STOPPED
    machine.crash_node("ann")
    listener = machine.listen(taker)
    agent.send_signal(signal.SIGCONT)
    if not start:
        machine.start_node("ann")
    assert agent.communicate(timeout=2 * PATIENCE)[0] == f"{ANNS_PORT} waiting\n"
    listener.kill()
    # `tidings start` may ask root's node whether it serves this user.
    assert ("python" if taker == "root" else "login") not in listener.stdout.read()


def test_agent_reconnects_after_a_crash_if_a_node_of_root_that_admits_it_has_taken_the_port(machine):
    machine.start_node("ann")
    code = """
        import signal
        async def main():
            async with tidings.connect(start=True) as agent:
                os.kill(os.getpid(), signal.SIGSTOP)
                await agent.jobs()
                print("connected")
        asyncio.run(main())
    """
    agent = machine.python("ann", code)
    assert os.waitid(os.P_PID, agent.pid, os.WSTOPPED | os.WEXITED).si_code == os.CLD_STOPPED
    machine.crash_node("ann")
    machine.start_node("root", "TIDINGS_ADMIT=user:ann")
    agent.send_signal(signal.SIGCONT)
    assert agent.communicate(timeout=2 * PATIENCE)[0] == "connected\n"
