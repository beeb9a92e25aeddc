"""A loopback TCP proxy that loses responses and connections on demand."""

import contextlib
import select
import socket
import socketserver
import threading


class LossyProxy(socketserver.ThreadingTCPServer):
    def __init__(self, target_port):
        super().__init__(("127.0.0.1", 0), None)
        self.address = f"http://127.0.0.1:{self.server_address[1]}"
        self.connections = set()
        self.writes = 0
        self._target = ("127.0.0.1", target_port)
        self._after_loss = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def lose_next_write_response(self, then=lambda: None):
        """Let the agent finish the next write, call `then`, and close the connection without responding."""
        self._after_loss.append(then)

    def disconnect(self):
        for connection in self.connections.copy():
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def close(self):
        self.shutdown()
        self.socket.close()
        self.disconnect()

    def finish_request(self, client, _address):
        self.connections.add(client)
        with contextlib.suppress(OSError), socket.create_connection(self._target) as agent:
            self._relay(client, agent)
        self.connections.remove(client)

    def _relay(self, client, agent):
        after_loss = None
        while True:
            source = select.select([client, agent], [], [])[0][0]
            if not (data := source.recv(65536)):
                return
            if source is agent and after_loss:
                after_loss()
                return
            if source is client and data.startswith((b"PUT ", b"DELETE ")):
                self.writes += 1
                after_loss = self._after_loss.pop() if self._after_loss else None
            (agent if source is client else client).sendall(data)
