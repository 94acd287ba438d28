"""A proxy between browser and node that records every byte."""

import contextlib
import selectors
import socket
import socketserver
import threading
from urllib.parse import urlsplit


class Proxy(socketserver.ThreadingTCPServer):
    """Records each connection's bytes in `sent` and `received`. `is_down` simulates an outage."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, node: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://localhost:{self.server_address[1]}"  # passkeys need a name
        self.sent: list[bytearray] = []
        self.received: list[bytearray] = []
        self.is_down = False
        self._node = (urlsplit(node).hostname, urlsplit(node).port)
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self.is_down = True
        self.shutdown()
        self.server_close()

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        sent, received = bytearray(), bytearray()
        self.sent.append(sent)
        self.received.append(received)
        with (
            contextlib.suppress(ConnectionError),
            socket.create_connection(self._node) as node,
            selectors.DefaultSelector() as selector,
        ):
            ways = {request: (node, sent), node: (request, received)}
            for each in ways:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(each, selectors.EVENT_READ)
            while not self.is_down:
                for source in [key.fileobj for key, _ in selector.select(0.2)]:
                    target, record = ways[source]
                    if not (data := source.recv(1 << 16)) or self.is_down:
                        return
                    record += data
                    target.sendall(data)
