"""Brings the changes of the generated dynamic configuration to a cluster that exists.

The key `site-config` has the generated configuration that was applied last. What differs from it in
Patroni's key `config` is an edit of the operator. One transaction writes both keys."""
import base64
import difflib
import json
import urllib.parse
from typing import Any, Dict, List, Optional

from ansible.module_utils import proconsul, proconsul_site
from ansible.module_utils.proconsul import Failure, NotReady
from ansible.module_utils.proconsul_system import System

RECORD = "site-config"
RULE_LISTS = ("postgresql.pg_hba", "postgresql.pg_ident")


class Keys:
    """The keys of one cluster, with Patroni's token. The methods raise NotReady."""

    def __init__(self, module: Any, prefix: str, token: str) -> None:
        self.module, self.prefix, self.token = module, prefix, token

    def read(self) -> Dict[str, Dict[str, Any]]:
        """Returns the leader's entries by their names below the prefix, with `Value` as text."""
        path = "/v1/kv/%s?recurse&consistent" % urllib.parse.quote(self.prefix)
        try:
            entries = proconsul.get(self.module, path, self.token)
        except NotReady as error:
            if error.status != 404:
                raise
            entries = []
        for entry in entries:
            entry["Value"] = base64.b64decode(entry["Value"] or "").decode(errors="replace")
        return {entry["Key"][len(self.prefix) :]: entry for entry in entries}

    def write(self, values: Dict[str, str], seen: Dict[str, Dict[str, Any]]) -> None:
        """Writes all values, or none if one of their keys has changed since read() gave `seen`."""
        operations = [
            {
                "Verb": "cas",
                "Key": self.prefix + name,
                "Value": base64.b64encode(text.encode()).decode(),
                "Index": seen.get(name, {}).get("ModifyIndex", 0),
            }
            for name, text in values.items()
        ]
        body = json.dumps([{"KV": operation} for operation in operations])
        status, response = proconsul_site.send("PUT", "/v1/txn", self.token, body)
        if status != 200:
            raise NotReady("Failed to write to %s: %s" % (self.prefix, response), status)


def parsed(entries: Dict[str, Dict[str, Any]], name: str) -> Optional[Dict[str, Any]]:
    """Returns the JSON object in a key, or None if the key is missing or has something else."""
    try:
        value = json.loads(entries[name]["Value"])
    except (KeyError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def is_same(one: Any, other: Any) -> bool:
    """patronictl stores a number with or without quotes, depending on how it was typed."""
    return one == other or (
        isinstance(one, str) != isinstance(other, str) and str(one) == str(other)
    )


class Merge:
    """Merges three ways. None stands for a missing value. The lists have lines for the operator."""

    def __init__(self) -> None:
        self.changes: List[str] = []
        self.conflicts: List[str] = []

    def value(self, path: str, base: Any, wanted: Any, current: Any) -> Any:
        """`base` was generated earlier, and `wanted` now. The cluster has `current`."""
        if is_same(base, wanted) or is_same(current, wanted):
            return current
        if all(isinstance(one, (dict, type(None))) for one in (base, wanted, current)):
            merged = self.section(path, base or {}, wanted or {}, current or {})
            return merged if merged or wanted is not None else None
        if path in RULE_LISTS and all(isinstance(one, list) for one in (base, wanted, current)):
            return self.rules(path, base, wanted, current)
        if is_same(current, base):
            self.changes.append("%s: %s -> %s" % (path, json.dumps(current), json.dumps(wanted)))
            return wanted
        self.conflict(path, base, wanted, current)
        return current

    def conflict(self, path: str, *values: Any) -> None:
        text = "%s: the site changes %s to %s, but the cluster has %s"
        self.conflicts.append(text % (path, *map(json.dumps, values)))

    def section(self, path: str, base: Any, wanted: Any, current: Any) -> Dict[str, Any]:
        merged = dict(current)
        for key in {**wanted, **base}:
            inner = path + "." + key if path else key
            value = self.value(inner, base.get(key), wanted.get(key), current.get(key))
            if value is not None:
                merged[key] = value
            elif current.get(key) is not None:
                del merged[key]
        return merged

    def rules(self, path: str, base: List[str], wanted: List[str], current: List[str]) -> List[str]:
        """The first rule that matches counts, so the operator's rules keep their places. A new rule
        takes the place of one that it replaces, or else follows its predecessor in `wanted`."""
        # Each slot has the new rules that precede a present one.
        slots: List[List[str]] = [[] for _ in range(len(current) + 1)]
        dropped, position = set(), 0
        matcher = difflib.SequenceMatcher(None, base, wanted, autojunk=False)
        for kind, old_start, old_end, new_start, new_end in matcher.get_opcodes():
            old, new = base[old_start:old_end], wanted[new_start:new_end]
            found = [current.index(rule) for rule in old if rule in current]
            if kind == "equal":
                position = found[-1] + 1 if found else position
                continue
            # The successor of a rule that the operator has edited or deleted would undo that.
            if len(found) < len(old) and not set(new) <= set(current):
                self.conflict(path, old, new, [rule for rule in current if rule not in base])
            dropped.update(old)
            position = min(found, default=position)
            for rule in new:
                if rule in current and rule not in base:
                    position = current.index(rule) + 1
                else:
                    slots[position].append(rule)
        merged = slots[0]
        for rule, following in zip(current, slots[1:]):
            merged += ([] if rule in dropped else [rule]) + following
        self.changes += ["%s: - %s" % (path, rule) for rule in current if rule not in merged]
        self.changes += ["%s: + %s" % (path, rule) for rule in merged if rule not in current]
        return merged


def try_update(_: Any, system: System, keys: Keys, facts: Dict[str, Any]) -> None:
    entries = keys.read()
    current, record = parsed(entries, "config"), parsed(entries, RECORD)
    if current is None or record == facts["dynamic"]:
        return
    # The cluster was created from the installed file, unless it has a record.
    base = record or (facts["installed"] or {}).get("dcs")
    if base is None:
        raise Failure(
            "Only new members of %s are part of this run, so edits of its dynamic configuration "
            "cannot be told from generated settings. Include one of its other hosts."
            % facts["scope"]
        )
    merge = Merge()
    merged = merge.value("", base, facts["dynamic"], current)
    if merge.conflicts:
        raise Failure(
            "The dynamic configuration of %s has edits that conflict with the site, and is "
            "unchanged:\n%s\nGive the cluster the site's value with `patronictl edit-config`, or "
            "put the cluster's into local/patroni/%s.hcl."
            % (facts["scope"], "\n".join(merge.conflicts), facts["scope"])
        )
    values = {RECORD: json.dumps(facts["dynamic"])}
    if merged != current:
        values["config"] = json.dumps(merged, separators=(",", ":"))
    if not system.module.check_mode:
        keys.write(values, entries)
    for change in merge.changes or ["recorded the generated settings"]:
        system.record("%s: %s" % (facts["scope"], change))


def update(system: System, keys: Keys, facts: Dict[str, Any]) -> None:
    """Does nothing for a cluster that does not exist. It merges again after a concurrent edit.
    Raises Failure at a conflict, and NotReady at the timeout."""
    proconsul.wait(system.module, try_update, system, keys, facts)
