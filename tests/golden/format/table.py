# Makes block.txt, bloom.txt, table.txt, compressed.txt and blob.txt from the grammars in
# src/store/format/{blob,block,bloom,index,table}.rs, independently of the Rust code.
# Run in this folder: python3 table.py (needs python-xxhash).
import struct
import zlib

import xxhash

MASK = (1 << 64) - 1


def varint(n):
    out = b""
    while n >= 0x80:
        out += bytes([n & 0x7F | 0x80])
        n >>= 7
    return out + bytes([n])


def prefixed(raw):
    return varint(len(raw)) + raw


def write(name, title, parts):
    with open(name, "w") as file:
        for text in title:
            print("#", text, file=file)
        for text, raw in parts:
            print("#", text, file=file)
            for at in range(0, len(raw), 16):
                print(raw[at : at + 16].hex(" "), file=file)


def join(parts):
    return b"".join(raw for _, raw in parts)


class Reference(bytes):
    """What a table stores in place of a value that is in a blob file."""


# A row is (key, (hlc, origin), value or None, text, late).
def entry(row, base, shared):
    key, version, value, text, late = row
    other_origin = version[1] != base[1]
    meta = (value is not None) | text << 1 | late << 2 | other_origin << 3 | isinstance(value, Reference) << 4
    delta = (version[0] - base[0] + (1 << 63)) % (1 << 64) - (1 << 63)
    raw = varint(shared) + varint(len(key) - shared) + varint(len(value or b"")) + bytes([meta])
    raw += varint((delta << 1 ^ delta >> 63) & MASK)
    if other_origin:
        raw += varint(version[1])
    said = "deleted" if value is None else f"value {value!r}"
    flags = text * " text" + late * " late"
    title = f"entry {key!r} version {version[0]}.{version[1]} {said}{flags}"
    return title, raw + key[shared:] + (value or b"")


def block(rows):
    base = rows[0][1]
    parts = [("base version", struct.pack("<QI", *base))]
    restarts, before = b"", b""
    for i, row in enumerate(rows):
        shared = 0
        if i % 16 == 0:
            restarts += struct.pack("<I", len(join(parts)))
        else:
            while before[shared : shared + 1] == row[0][shared : shared + 1] != b"":
                shared += 1
        parts.append(entry(row, base, shared))
        before = row[0]
    count = len(restarts) // 4
    return parts + [("restart points", restarts + struct.pack("<I", count))]


def lz4(raw):
    """One LZ4 block: sequences of literals and a match; the last five bytes are literals."""
    out, begin, at = b"", 0, 0

    def sequence(literals, match):
        def nibble(n):
            rest = n - 15
            return min(n, 15), b"" if rest < 0 else b"\xff" * (rest // 255) + bytes([rest % 255])

        high, more = nibble(len(literals))
        if match is None:
            return bytes([high << 4]) + more + literals
        offset, length = match
        low, end = nibble(length - 4)
        return bytes([high << 4 | low]) + more + literals + struct.pack("<H", offset) + end

    while at + 12 <= len(raw):
        found = raw.rfind(raw[at : at + 4], 0, at + 3)
        if found < 0:
            at += 1
            continue
        length = 4
        while at + length < len(raw) - 5 and raw[found + length] == raw[at + length]:
            length += 1
        out += sequence(raw[begin:at], (at - found, length))
        begin = at = at + length
    return out + sequence(raw[begin:], None)


def trailer(payload, kind, table, offset, compression=0):
    end = struct.pack("<BBI", kind, compression, len(payload))
    return end + struct.pack("<I", zlib.crc32(struct.pack("<QQ", table, offset) + payload + end))


def bloom(keys, lines):
    out = bytearray(64 * lines)
    for key in keys:
        product = (xxhash.xxh3_128_intdigest(key) & MASK) * 0x9E3779B97F4A7C15 & MASK
        hashed = (product << 32 | product >> 32) & MASK
        line = hashed * lines >> 64
        mixed = hashed * 0xD6E8FEB86659FD93 & MASK
        for i in range(6):
            bit = mixed >> (55 - 9 * i) & 511
            out[64 * line + bit // 8] |= 1 << bit % 8
    return bytes(out)


def table(number, blocks, keys, compress=False):
    parts, rows, at = [], b"", 0
    for group in blocks:
        body = block(group)
        raw = join(body)
        packed = struct.pack("<I", len(raw)) + lz4(raw)
        if compress and len(packed) <= len(raw) - len(raw) // 8:
            body = [(f"a block of {len(raw)} bytes: length, LZ4", packed)]
            end = trailer(packed, 1, number, at, 1)
            parts += body + [("trailer: type data, LZ4, length, crc", end)]
        else:
            end = trailer(raw, 1, number, at)
            parts += body + [("trailer: type data, raw, length, crc", end)]
        dead = sum(row[2] is None for row in group)
        rows += prefixed(b"") + varint(len(join(body) + end)) + varint(len(group)) + varint(dead)
        at = len(join(parts))
    handles = b""
    for kind, title, payload in [
        (2, 'index: two blocks, prefix "b" (the separator of block 1), two rows', struct.pack("<I", 2) + prefixed(b"b") + rows),
        (3, "filter: one line", struct.pack("<I", 1) + bloom(keys, 1)),
        (
            4,
            'props: 3 entries, 1 tombstone, versions 200.9 .. 300.7, "apple" .. "banana"',
            varint(3) + varint(1) + struct.pack("<QIQI", 200, 9, 300, 7) + prefixed(b"apple") + prefixed(b"banana"),
        ),
    ]:
        end = trailer(payload, kind, number, at)
        handles += struct.pack("<QI", at, len(payload + end))
        parts += [(title, payload), ("trailer", end)]
        at = len(join(parts))
    footer = b"KVTABLE\0" + struct.pack("<QQQ", 2 if compress else 1, number, 8192) + handles
    crc = zlib.crc32(footer.ljust(4092, b"\0"))
    return parts + [("footer", footer), ("its last four bytes: crc", struct.pack("<I", crc))]


rows = [
    (b"a", (258, 7), b"1", True, False),
    (b"ab", (300, 7), None, False, True),
    (b"ac", (200, 9), b"\xff\x00", False, False),
]
rows += [(b"b%02d" % i, (258 + i, 7), b"v", True, False) for i in range(14)]
write("block.txt", ["A data block of 17 entries, so with two restart points. Made by table.py."], block(rows))

keys = [b"", b"a", b"user:1001", b"\xff\x00", b"key-4", b"key-5"]
lines = bloom(keys, 3)
write(
    "bloom.txt",
    ['The filter, three lines, of the keys "", "a", "user:1001", ff 00, "key-4", "key-5". Made by table.py.'],
    [("lines", struct.pack("<I", 3))] + [(f"line {i}", lines[64 * i : 64 * i + 64]) for i in range(3)],
)

rows = [
    (b"apple", (258, 7), b"red", True, False),
    (b"apricot", (300, 7), None, False, True),
    (b"banana", (200, 9), b"\xff\x00", False, False),
]
write(
    "table.txt",
    [
        'Table 77: "apple" = "red", "apricot" deleted, "banana" = ff 00; two entries per block, 10 bits per key.',
        "Made by table.py. Zeros up to byte 4096 and from 4164 to 8188 left out.",
    ],
    table(77, [rows[:2], rows[2:]], [row[0] for row in rows]),
)

rows[0] = (b"apple", (258, 7), b"red " * 10, True, False)
write(
    "compressed.txt",
    [
        'Table 77 as in table.txt, but "apple" = "red " ten times, and compressed: only the first block shrinks enough.',
        "Made by table.py. Zeros up to byte 4096 and from 4164 to 8188 left out.",
    ],
    table(77, [rows[:2], rows[2:]], [row[0] for row in rows], compress=True),
)


def table_with_blobs():
    meta = struct.pack("<BQ", 2 | 8, 5)
    first, second = b"large", meta + b"marked"

    def reference(prefix, offset, value):
        return Reference(prefix + struct.pack("<QQIII", 2, offset, len(value), len(value), zlib.crc32(value)))

    rows = [
        (b"a", (258, 7), reference(b"", 0, first), True, False),
        (b"b", (259, 7), b"1", True, False),
        (b"c", (260, 7 | 1 << 31), reference(meta, len(first), second), False, False),
    ]
    parts = block(rows)
    parts += [("trailer", trailer(join(parts), 1, 1, 0))]
    index = struct.pack("<I", 1) + prefixed(b"") + prefixed(b"") + varint(len(join(parts))) + varint(3) + varint(0)
    props = varint(3) + varint(0) + struct.pack("<QIQI", *rows[0][1], *rows[2][1])
    handles = b""
    for kind, title, payload in [
        (2, "index: one block", index),
        (3, "filter: one line", struct.pack("<I", 1) + bloom([row[0] for row in rows], 1)),
        (4, "props: no value expires", props + prefixed(b"a") + prefixed(b"c") + varint(MASK)),
        (2, "file list: 20 bytes of file 2", varint(2) + varint(len(first + second))),
    ]:
        at = len(join(parts))
        end = trailer(payload, kind, 1, at)
        handles += struct.pack("<QI", at, len(payload + end))
        parts += [(title, payload), ("trailer", end)]
    footer = b"KVTABLE\0" + struct.pack("<QQQ", 7, 1, 8192) + handles
    crc = struct.pack("<I", zlib.crc32(footer.ljust(4092, b"\0")))
    return [("the blob file", first + second)] + parts + [("footer", footer), ("its last four bytes: crc", crc)]


write(
    "blob.txt",
    [
        'Blob file 2, and then table 1: "a" = "large" and "c" = "marked" (with row metadata) are in the blob file.',
        "Made by table.py. Zeros to the end of the blob file, up to byte 4096 of the table and in its footer left out.",
    ],
    table_with_blobs(),
)
