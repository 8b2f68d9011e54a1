"""Writes fields.txt from the grammar in docs/formats.md: python3 fields.py > fields.txt"""
import struct

PARTS = [struct.pack("<Q", 1000), struct.pack("<Q", 0xABCD), struct.pack("<QIQI", 7, 2, 5, 3)]

for present in range(1, 8):
    fields = b"".join(part for bit, part in enumerate(PARTS) if present >> bit & 1)
    for state, value in [(8, b"xy"), (0, b"\xff"), (128, b"")]:
        print(f"{9:016x}.{1 | 1 << 31:08x}", (bytes([present | state]) + fields + value).hex())
