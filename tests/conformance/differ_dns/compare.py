"""Compares the DNS responses of two servers.

Each response is reduced to a summary: its deterministic parts (`shape`) and its sets of records.
Servers shuffle records and pick a random subset when they truncate. So if two responses differ, the
query is repeated until the set of records that each server can return is known."""
import re

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.rdatatype

# Compare EDNS client subnets as bytes, because dnspython rejects some that both servers echo.
dns.edns.register_type(dns.edns.GenericOption, dns.edns.OptionType.ECS)

SERIAL = re.compile(r"^(\S+ \d+ SOA \S+ \S+) \d+ ")
SECTIONS = ("answer", "authority", "additional")
FLAGS = (
    ("qr", 0x8000),
    ("aa", 0x400),
    ("tc", 0x200),
    ("rd", 0x100),
    ("ra", 0x80),
    ("z", 0x40),
    ("ad", 0x20),
    ("cd", 0x10),
)


def masked(text, masks):
    text = SERIAL.sub(r"\1 <serial> ", text)
    for old, new in masks:
        text = text.replace(old, new)
    return text


def record(rrset, masks):
    if len(rrset) == 0:
        return rrset.to_text()
    return masked(
        "%s %d %s %s"
        % (
            rrset.name.to_text(),
            rrset.ttl,
            dns.rdatatype.to_text(rrset.rdtype),
            rrset[0].to_text(),
        ),
        masks,
    )


def types_in_order(records):
    """Returns the record types in sorted order, except that a leading CNAME stays first."""
    types = [text.split(" ")[2] for text in records]
    return types[:1] + sorted(types[1:]) if types[:1] == ["CNAME"] else sorted(types)


def target_of(text):
    parts = text.split(" ")
    return parts[6] if len(parts) > 6 and parts[2] == "SRV" else None


def summary(data, masks=()):
    """Summarizes a response as {"shape": ..., "records": {section: [text]}, "size": n}. If `data`
    is None (no response), the shape is {"silence": True}."""
    if data is None:
        return {"shape": {"silence": True}, "records": {}, "size": 0}
    if len(data) < 12:
        return {"shape": {"bytes": data.hex()}, "records": {}, "size": len(data)}
    bits = int.from_bytes(data[2:4], "big")
    shape = {
        "id": data[:2].hex(),
        "flags": " ".join(name for name, bit in FLAGS if bits & bit),
        "opcode": bits >> 11 & 15,
        "rcode": bits & 15,
        "counts": [int.from_bytes(data[at : at + 2], "big") for at in (4, 6, 8, 10)],
    }
    try:
        message = dns.message.from_wire(data, one_rr_per_rrset=True, ignore_trailing=False)
    except (dns.exception.DNSException, ValueError, KeyError, AssertionError) as error:
        shape["undecodable"] = type(error).__name__
        return {
            "shape": shape,
            "records": {"bytes": [masked(data[12:].hex(), masks)]},
            "size": len(data),
        }
    records = {}
    for name in SECTIONS:
        records[name] = [record(rrset, masks) for rrset in getattr(message, name)]
        shape[name] = " ".join(types_in_order(records[name]))
    shape["question"] = [
        "%s %d %d" % (one.name.to_text(), one.rdclass, one.rdtype) for one in message.question
    ]
    if message.edns >= 0:
        shape["opt"] = {
            "size": message.payload,
            "flags": message.ednsflags,
            "version": message.edns,
            "options": [[int(option.otype), option.to_wire().hex()] for option in message.options],
        }
    # Additional address records must be in the same order as the SRV records that point to them.
    targets = [target_of(text) for text in records["answer"]]
    owners = [text.split(" ")[0] for text in records["additional"] if " A" in text]
    positions = [targets.index(owner) if owner in targets else -1 for owner in owners]
    shape["in order"] = positions == sorted(positions) or -1 in positions
    return {"shape": shape, "records": records, "size": len(data)}


FIRST = ("rcode", "opcode", "flags", "question", "answer")


def rank(key):
    return FIRST.index(key) if key in FIRST else len(FIRST), key


def first_difference(one, other, path=""):
    """Returns the most significant difference between two documents as (path, value in `one`, value
    in `other`), or None if they are equal."""
    if isinstance(one, dict) and isinstance(other, dict):
        for key in sorted(set(one) | set(other), key=rank):
            found = first_difference(one.get(key), other.get(key), "%s.%s" % (path, key))
            if found:
                return found
        return None
    return None if one == other else (path or ".", one, other)


def same_at_once(one, other):
    """Returns whether two summaries are equal apart from the order of their records."""
    return (
        one["shape"] == other["shape"]
        and set(one["records"]) == set(other["records"])
        and all(
            sorted(records) == sorted(other["records"][name])
            for name, records in one["records"].items()
        )
    )


class Profile:
    """The shapes, records and sizes of all responses that one server has given to one query."""

    def __init__(self):
        self.shapes = {}
        self.records = {}
        self.sizes = set()

    def add(self, one):
        """Adds a response's summary. Returns whether it had a new shape or record."""
        before = self.known()
        self.shapes[repr(sorted(one["shape"].items()))] = one["shape"]
        self.sizes.add(one["size"])
        for name, records in one["records"].items():
            self.records.setdefault(name, set()).update(records)
        return self.known() > before

    def known(self):
        return len(self.shapes) + sum(len(records) for records in self.records.values())

    def differs(self, other):
        """Returns the first difference, or None if the profiles share a shape and have the same
        records."""
        common = set(self.shapes) & set(other.shapes)
        if not common:
            mine, theirs = [profile.shapes[min(profile.shapes)] for profile in (self, other)]
            return first_difference(mine, theirs)
        for name in sorted(set(self.records) | set(other.records)):
            mine, theirs = self.records.get(name, set()), other.records.get(name, set())
            if mine != theirs:
                return (".records.%s" % name, sorted(mine - theirs)[:6], sorted(theirs - mine)[:6])
        return None

    def sizes_differ(self, other):
        if self.sizes & other.sizes or (
            min(self.sizes) <= max(other.sizes) and min(other.sizes) <= max(self.sizes)
        ):
            return None
        return (".size", sorted(self.sizes)[:6], sorted(other.sizes)[:6])


SILENCE = repr([("silence", True)])
# Number of queries in each round; rounds continue while a difference remains.
ROUNDS = (1, 4, 16, 64, 120)


def compare(query_ours, query_theirs, masks_ours=(), masks_theirs=(), sizes=True):
    """Repeats a query on both servers. The two `ask_` functions send it and return bytes or None.

    Returns (difference, number of times the query was sent). The difference is None or (path,
    Proconsul's value, Consul's value, size of Consul's largest response)."""
    ours, theirs = Profile(), Profile()
    query_count = 0
    found = None
    for round_count in ROUNDS:
        changed = False
        for _ in range(round_count):
            one, other = summary(query_ours(), masks_ours), summary(query_theirs(), masks_theirs)
            query_count += 1
            changed = ours.add(one) or changed
            changed = theirs.add(other) or changed
            if (
                query_count == 1
                and same_at_once(one, other)
                and (one["size"] == other["size"] or not sizes)
            ):
                return None, query_count
        if SILENCE in ours.shapes or SILENCE in theirs.shapes:
            found = ours.differs(theirs)
            if found is not None and SILENCE in theirs.shapes and len(theirs.shapes) > 1:
                found = (".silence", sorted(ours.shapes)[:1], None)
            if found is None or query_count > 1:
                break  # Stop early, because each unanswered query costs a full timeout.
        found = ours.differs(theirs) or (ours.sizes_differ(theirs) if sizes else None)
        if found is None or (
            query_count > (30 if found[0].startswith(".records") else 1) and not changed
        ):
            break  # The profiles are equal, or more queries reveal nothing new.
    return found and found + (max(theirs.sizes),), query_count
