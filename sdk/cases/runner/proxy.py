"""A TCP proxy that cuts connections. It closes only the client's side, so the node keeps the client's work."""

import contextlib
import socket
import threading


class Proxy:
    def __init__(self, server):
        host, port = server.split(":")
        self._server = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.traps = []
        """The next cuts, each as a sender and a text. The proxy drops the data that has the text."""
        self.refuses_after_cut = False
        self.is_refusing = False
        self.from_node = b""
        """Everything that the node has sent on the latest connection."""
        self._connections = []
        """The pairs of a client's socket and the socket to the node."""
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self):
        self.is_refusing = self.refuses_after_cut
        for client, _ in self._connections:
            _shut_down(client)

    def close(self):
        for end in [self._listener, *(end for pair in self._connections for end in pair)]:
            _shut_down(end)
            end.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self.is_refusing:
                    client.close()
                    continue
                node = socket.create_connection(self._server)
                self._connections.append((client, node))
                self.from_node = b""
                for arguments in (("client", client, node), ("node", node, client)):
                    threading.Thread(target=self._forward, args=arguments, daemon=True).start()

    def _forward(self, sender, source, target):
        seen = b""
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                seen += data
                if self.traps and self.traps[0][0] == sender and self.traps[0][1].encode() in seen:
                    self.cut()
                    del self.traps[0]
                    return
                target.sendall(data)
                if sender == "node":
                    self.from_node += data


def _shut_down(end):
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
