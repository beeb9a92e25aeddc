"""A TCP relay on loopback with the bandwidth and latency of a remote link. It needs no netem, and drops no packets."""

import asyncio
import contextlib
import socket
import threading


class SlowLink:
    """All relays of a link share its bandwidth. They run until the process exits."""

    def __init__(self, mbit: float, round_trip_s: float) -> None:
        self._bytes_per_s, self._round_trip_s = mbit * 1e6 / 8, round_trip_s
        self._free_at_s = {"up": 0.0, "down": 0.0}
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def relay(self, target: tuple[str, int] | str) -> int:
        """Return a port that leads to an address or a Unix socket."""

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.sleep(self._round_trip_s)  # The TCP handshake.
            far_reader, far_writer = await (
                asyncio.open_unix_connection(target)
                if isinstance(target, str)
                else asyncio.open_connection(*target)
            )
            with contextlib.closing(writer), contextlib.closing(far_writer):
                await asyncio.gather(
                    self._copy("up", reader, far_writer), self._copy("down", far_reader, writer)
                )

        listener = socket.create_server(("127.0.0.1", 0))
        asyncio.run_coroutine_threadsafe(
            asyncio.start_server(serve, sock=listener), self._loop
        ).result()
        return int(listener.getsockname()[1])

    async def _copy(
        self, direction: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        loop, delay_s, sent_s = self._loop, self._round_trip_s / 2, 0.0
        with contextlib.suppress(OSError):
            while data := await reader.read(16384):
                sent_s = (
                    max(loop.time(), self._free_at_s[direction]) + len(data) / self._bytes_per_s
                )
                self._free_at_s[direction] = sent_s
                loop.call_at(sent_s + delay_s, writer.write, data)
                await asyncio.sleep(sent_s - delay_s - loop.time())
        await asyncio.sleep(max(0, sent_s - loop.time()) + delay_s + 0.001)
        with contextlib.suppress(OSError):
            writer.write_eof()
