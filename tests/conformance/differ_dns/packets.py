"""Encodes DNS queries. A query is a JSON document, so that it can be saved and shrunk:

    name    dot-separated labels; \\DDD stands for any byte
    type, class, id, opcode, flags (the second 16 bits of the header)
    counts  the header's four counts, to make them disagree with the content
    edns    {"size", "version", "do", "options": [[code, hex], ...], "again": repeat the record,
            "other": the members of a second OPT record, "owner": the name (default: the root)}
    more    additional questions, each [name, type, class]
    tail    trailing bytes, in hex
    raw     the whole message, in hex; overrides all of the above
    tcp     true to send the query over TCP"""
import re

QUERY_ID = 0x1234
OPT = 41
ESCAPE = re.compile(r"\\(\d{3})|(.)", re.S)


def labels(text):
    """Splits a name in presentation format into its labels, as bytes."""
    out, label = [], bytearray()
    for number, char in ESCAPE.findall(text):
        if char == ".":
            out.append(bytes(label))
            label = bytearray()
        else:
            label += bytes([int(number) & 0xFF]) if number else char.encode()
    return out + [bytes(label)] if label else out


def text(data):
    """Returns a label in presentation format."""
    return "".join(
        chr(byte) if 0x20 < byte < 0x7F and byte not in b".\\" else "\\%03d" % byte for byte in data
    )


def name(value):
    return b"".join(bytes([len(label) & 0xFF]) + label for label in labels(value)) + b"\0"


def number(value, size=2):
    return (value & ((1 << 8 * size) - 1)).to_bytes(size, "big")


def opt_record(edns):
    options = b"".join(
        number(code) + number(len(bytes.fromhex(data))) + bytes.fromhex(data)
        for code, data in edns.get("options", [])
    )
    high = edns.get("version", 0) << 16 | (0x8000 if edns.get("do") else 0)
    return (
        name(edns.get("owner", ""))
        + number(OPT)
        + number(edns.get("size", 1232))
        + number(high, 4)
        + number(len(options))
        + options
    )


def encode(question):
    if "raw" in question:
        return bytes.fromhex(question["raw"])
    questions = [[question.get("name", ""), question.get("type", 1), question.get("class", 1)]]
    questions += question.get("more", [])
    extra = b""
    extra_count = 0
    if question.get("edns") is not None:
        records = [question["edns"]] * (2 if question["edns"].get("again") else 1)
        records += [question["edns"]["other"]] if "other" in question["edns"] else []
        extra_count = len(records)
        extra = b"".join(opt_record(record) for record in records)
    counts = question.get("counts") or [len(questions), 0, 0, extra_count]
    flags = question.get("flags", 0) | question.get("opcode", 0) << 11
    head = number(question.get("id", QUERY_ID)) + number(flags)
    return (
        head
        + b"".join(number(count) for count in (counts + [0] * 4)[:4])
        + b"".join(name(one) + number(kind) + number(family) for one, kind, family in questions)
        + extra
        + bytes.fromhex(question.get("tail", ""))
    )


def can_encode(question):
    """Returns whether a query can be encoded. Shrinking may have removed a required part."""
    try:
        encode(question)
        return True
    except (TypeError, ValueError, AttributeError):
        return False
