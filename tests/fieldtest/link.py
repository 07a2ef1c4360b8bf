"""`link.py PORT TARGET_PORT` relays TCP on loopback like a long-distance link. Unlike `tc netem`, it needs no privileges.

Connecting costs a round trip. Connections share the bandwidth as under fair queueing: those that send much take turns,
and the others do not wait behind them. Packet loss and slow start are not modelled.
"""

import asyncio
import sys
import time

ROUND_TRIP_SECONDS = 0.080
BYTES_PER_SECOND = 200e6 / 8
TURN_BYTES = 256 << 10
# Bounds the memory for a receiver that has stopped reading.
CHUNKS_IN_FLIGHT = 256


class Direction:
    """One direction of the link, shared by all connections."""

    def __init__(self) -> None:
        self.free_at = 0.0

    async def relay(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_IN_FLIGHT)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.send(source, in_flight))
            while True:
                sent_at, chunk = await in_flight.get()
                await asyncio.sleep(sent_at + ROUND_TRIP_SECONDS / 2 - time.monotonic())
                if not chunk:
                    target.write_eof()
                    return
                target.write(chunk)
                await target.drain()

    async def send(self, source: asyncio.StreamReader, in_flight: asyncio.Queue[tuple[float, bytes]]) -> None:
        sent = 0
        try:
            while chunk := await source.read(TURN_BYTES):
                now = time.monotonic()
                self.free_at = max(self.free_at, now) + len(chunk) / BYTES_PER_SECOND
                await in_flight.put((now, chunk))
                turns, sent = divmod(sent + len(chunk), TURN_BYTES)
                if turns:
                    await asyncio.sleep(self.free_at - time.monotonic())
        except OSError:
            pass  # A reset does not overtake the data that is in flight.
        await in_flight.put((time.monotonic(), b""))


async def serve(port: int, target_port: int) -> None:
    up, down = Direction(), Direction()

    async def connect(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        await asyncio.sleep(ROUND_TRIP_SECONDS)
        from_server, to_server = await asyncio.open_connection("127.0.0.1", target_port, limit=TURN_BYTES)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(up.relay(from_client, to_server))
                tasks.create_task(down.relay(from_server, to_client))
        except* OSError:
            pass  # One side has gone, so the other is closed too.
        finally:
            to_client.close()
            to_server.close()

    server = await asyncio.start_server(connect, "127.0.0.1", port, backlog=4096)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(*map(int, sys.argv[1:])))
