"""Files of message bodies, one on each line, for `raftmq bench produce --bodies`."""

import json
import random
import uuid
from pathlib import Path

# Far more than a compressor remembers, so that it gains nothing when the generator repeats them. Unit: bytes.
FILE_BYTES = 8 << 20
NOISE_BYTES = 1024


def orders(path: Path) -> Path:
    """Writes orders in JSON with random ids and amounts, of about 300 bytes each."""
    chance = random.Random(1)
    with path.open("w") as file:
        while file.tell() < FILE_BYTES:
            items = [
                {
                    "sku": f"SKU-{chance.randrange(10**8):08}",
                    "quantity": chance.randint(1, 4),
                    "price": chance.randrange(100, 100_000) / 100,
                }
                for _ in range(chance.randint(1, 4))
            ]
            order = {
                "orderId": str(uuid.UUID(bytes=chance.randbytes(16))),
                "userId": chance.randrange(10**9),
                "status": chance.choice(("CREATED", "PAID", "SHIPPED")),
                "createdAt": 1_800_000_000_000 + file.tell() // 8,
                "traceId": chance.randbytes(16).hex(),
                "items": items,
            }
            print(json.dumps(order), file=file)
    return path


def noise(path: Path) -> Path:
    """Writes random bytes, like the bodies of a producer that compresses or encrypts."""
    chance, within_line = random.Random(1), bytes.maketrans(b"\r\n", b"rn")
    lines = (chance.randbytes(NOISE_BYTES).translate(within_line) for _ in range(FILE_BYTES // NOISE_BYTES))
    path.write_bytes(b"\n".join(lines))
    return path
