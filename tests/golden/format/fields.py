"""Writes fields.txt from the grammar in docs/formats.md: python3 fields.py > fields.txt"""
import struct

PARTS = {
    1: struct.pack("<Q", 1000),
    2: struct.pack("<Q", 0xABCD),
    4: struct.pack("<QIQI", 7, 2, 5, 3),
    16: struct.pack("<QQI", 4, 0x0102, 6),
}

for present in [*range(1, 8), *range(16, 24)]:
    fields = b"".join(part for flag, part in PARTS.items() if present & flag)
    for state, value in [(8, b"xy"), (0, b"\xff"), (128, b"")]:
        print(f"{9:016x}.{1 | 1 << 31:08x}", (bytes([present | state]) + fields + value).hex())
