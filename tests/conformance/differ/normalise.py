"""Normalizes responses so that those of two servers can be compared. Identifiers, indexes,
addresses and times are replaced with placeholders."""
import json
import re

UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
HEADERS = (
    "Content-Type",
    "Allow",
    "Location",
    "X-Consul-Knownleader",
    "X-Consul-Effective-Consistency",
    "X-Content-Type-Options",
    "Vary",
    "X-Cache",
    "Content-Encoding",
    "X-Consul-Lastcontact",
    "X-Consul-Reason",
    "Content-Security-Policy",
)
OWN_NODE = "node1"
INDEX_FIELDS = ("CreateIndex", "ModifyIndex")

# For parse errors, compare only the prefix that says what failed. The parsers' own messages differ.
PARSER_TEXTS = [
    re.compile(r"^(Session TTL '.*' invalid: )time: .*", re.S),
    re.compile(
        r"^((?:Request decode failed|Failed to parse body|Failed to decode|"
        r"Failed to create boolean expression evaluator|Invalid wait time|"
        r"Failed to parse|failed to decompress snapshot|failed to read snapshot file|"
        r"Error decoding|Bad request: Failed to decode|"
        r"Bad request: Error parsing autopilot config)[^:]*: ?).*",
        re.S,
    ),
]


# Matches a Raft index inside an error message.
INDEX_TEXT = re.compile(r"(current modify index )\d+")


class Names:
    """Replaces one server's identifiers and addresses with placeholders. UUIDs are numbered in
    order of appearance."""

    def __init__(self, replaced=()):
        self.uuids = {}
        self.replaced = [(text, name) for text, name in replaced if text]

    def text(self, text):
        for old, name in self.replaced:
            text = text.replace(old, name)
        text = INDEX_TEXT.sub(r"\1<index>", text)
        return UUID.sub(lambda found: self.uuid(found.group(0)), text)

    def uuid(self, text):
        return self.uuids.setdefault(text, "<uuid%d>" % (len(self.uuids) + 1))


class Index(int):
    """A Raft index. It is later replaced by its rank among all indexes that the server returned."""


def in_order(value):
    """Sorts a list of sessions by creation index. The servers sort them by id, which is random."""
    if value and all(isinstance(one, dict) and "LockDelay" in one for one in value):
        return sorted(value, key=lambda one: one.get("CreateIndex", 0))
    return value


def walk(value, names, field=None):
    if (
        isinstance(value, dict)
        and value
        and all(
            isinstance(one, list) and all(isinstance(tag, str) for tag in one)
            for one in value.values()
        )
    ):  # /v1/catalog/services returns tags in no defined order
        return {names.text(key): sorted(names.text(tag) for tag in value[key]) for key in value}
    if isinstance(value, dict) and value.get("Node") == OWN_NODE:
        # Drop the indexes of the server's own node. Each product registers and updates that node in
        # a different order.
        value = {key: one for key, one in value.items() if key not in INDEX_FIELDS}
    if isinstance(value, dict):
        return {names.text(key): walk(value[key], names, key) for key in sorted(value)}
    if isinstance(value, list):
        return [walk(one, names, field) for one in in_order(value)]
    if isinstance(value, str):
        return names.text(value)
    if field in INDEX_FIELDS and isinstance(value, int) and not isinstance(value, bool):
        return Index(value)
    return value


def parser_text(text):
    for pattern in PARSER_TEXTS:
        found = pattern.match(text)
        if found:
            return found.group(1) + "..."
    return text


def body(raw, content_type, names):
    text = raw.decode("utf-8", "replace")
    if (content_type or "").startswith("application/json"):
        try:
            return walk(json.loads(text), names)
        except ValueError:
            return {"not JSON": names.text(text)}
    if (content_type or "").startswith("application/x-gzip"):
        return "<archive>"
    return names.text(parser_text(text))


def response(status, headers, raw, names, index_counts=False):
    """Returns one normalized response. X-Consul-Index is compared only if `index_counts` is set,
    which is the case for KV reads and for sequences that test indexes. Background activity changes
    the indexes of the other tables."""
    found = {name: names.text(headers[name]) for name in HEADERS if headers.get(name) is not None}
    if "X-Cache" in found:
        found["X-Cache"] = "<hit or miss>"
    index = headers.get("X-Consul-Index")
    if index is not None:
        found["X-Consul-Index"] = (
            Index(index) if index_counts and status in (200, 404) else "<index>"
        )
    redirect = status in (301, 307)  # the body repeats Location
    return {
        "status": status,
        "headers": found,
        "indented": raw[-1:] == b"\n",
        "body": None if redirect else body(raw, headers.get("Content-Type"), names),
    }


def collect(value, into):
    if isinstance(value, Index):
        into.add(int(value))
    elif isinstance(value, dict):
        for one in value.values():
            collect(one, into)
    elif isinstance(value, list):
        for one in value:
            collect(one, into)


def ranked(value, ranks):
    if isinstance(value, Index):
        return "<index %s>" % ranks.get(int(value), "?")
    if isinstance(value, dict):
        return {key: ranked(one, ranks) for key, one in value.items()}
    if isinstance(value, list):
        return [ranked(one, ranks) for one in value]
    return value


def histories(ours, theirs):
    """Returns both servers' responses with each index replaced by its rank.

    Ranks preserve equality and order, and hide the gaps between indexes. Steps in which the two
    status codes differ are ignored when the ranks are computed."""
    both = []
    for responses in (ours, theirs):
        seen = set()
        for number, one in enumerate(responses):
            if ours[number]["status"] == theirs[number]["status"]:
                collect(one, seen)
        ranks = {index: rank for rank, index in enumerate(sorted(seen))}
        both.append([ranked(one, ranks) for one in responses])
    return both


def difference(left, right, path=""):
    """Returns the first difference between two values as (path, left, right), or None if they are
    equal."""
    if isinstance(left, dict) and isinstance(right, dict):
        for key in sorted(set(left) | set(right)):
            if key not in left or key not in right:
                return (
                    "%s.%s" % (path, key),
                    left.get(key, "<missing>"),
                    right.get(key, "<missing>"),
                )
            found = difference(left[key], right[key], "%s.%s" % (path, key))
            if found:
                return found
        return None
    if isinstance(left, list) and isinstance(right, list):
        if len(left) != len(right):
            return (path, left, right)
        for number, (one, other) in enumerate(zip(left, right)):
            found = difference(one, other, "%s[%d]" % (path, number))
            if found:
                return found
        return None
    same = left == right and isinstance(left, bool) == isinstance(right, bool)
    return None if same else (path, left, right)
