"""Passes TCP connections on to the next port, and delays their bytes.

distance.py ADDRESS PORT SOURCE=SECONDS...: the delay in each direction, by the client's address.
"""

import asyncio
import sys

ADDRESS, PORT = sys.argv[1], int(sys.argv[2])
DELAYS = {source: float(delay) for source, delay in (pair.split("=") for pair in sys.argv[3:])}


async def copy(reader, writer, delay):
    loop = asyncio.get_running_loop()
    try:
        while data := await reader.read(65536):
            loop.call_later(delay, lambda data=data: writer.is_closing() or writer.write(data))
    except OSError:
        pass
    loop.call_later(delay, writer.close)


async def serve(reader, writer):
    delay = DELAYS.get(writer.get_extra_info("peername")[0], 0)
    # The handshake of TCP would have taken a round trip.
    await asyncio.sleep(2 * delay)
    try:
        far_reader, far_writer = await asyncio.open_connection(ADDRESS, PORT + 1)
    except OSError:
        return writer.close()
    await asyncio.gather(copy(reader, far_writer, delay), copy(far_reader, writer, delay))


async def main():
    await (await asyncio.start_server(serve, ADDRESS, PORT)).serve_forever()


asyncio.run(main())
