"""Rules for the accepted differences, which docs/reference/differences.md explains.

Each rule receives the query, the preceding steps, the first difference as (path, Proconsul's value,
Consul's value, size of Consul's response), and the settings. It returns true if it explains the
difference."""
import json
import re


def sizes_are_compared(question, settings):
    """Returns whether both servers should compress this query's response to the same size.

    Proconsul points into the question name only if that name ends in the domain, in the same case.
    Consul also points to parts of the domain, and to names that happen to match the zone's SOA and
    NS names."""
    name = question.get("name", "")
    if question.get("type") in (2, 6) and below(question, "node"):
        return False
    domain = settings.get("domain", "consul").lower().strip(".")
    return (
        ("." + name).endswith("." + domain)
        and ".." not in name
        and name == name.lower()
        and not name.startswith(".")
        and not below(question, "hostmaster")
        and not below(question, "ns")
    )


def below(question, word):
    return ".%s." % word in ".%s." % question.get("name", "").lower()


def responses_that_consul_cannot_encode(question, steps, found, settings):
    """Consul sends no response if it would contain metadata over 255 bytes, a label over 63 bytes,
    or the SOA of the root domain."""
    return found[2] is None and (
        "raw" not in question
        or not settings.get("domain", "consul").strip(".")
        or any(len(word) > 255 for word in json.dumps(steps).split('"'))
    )


def names_in_the_alternative_domain(question, steps, found, settings):
    """Consul 1.8 builds the SOA, the targets and the owner of `addr` records from the primary
    domain. Proconsul and later Consul releases keep the domain of the query."""
    alternative = settings.get("alt_domain", "").lower().strip(".")
    return (
        bool(alternative)
        and found[0].startswith((".records", ".size", ".flags"))
        and (
            ".addr." in str(found[1])
            or below(question, "addr")
            or (below(question, alternative) and ".records.answer" not in found[0])
            or (below(question, alternative) and question.get("type") in (2, 6, 33))
        )
    )


def addresses_of_another_type(question, steps, found, settings):
    """Consul answers with an address of the other family after a CNAME, and 1.8 answers with an
    address for every type of `addr` query."""
    other = {1: "AAAA", 28: "A"}.get(question.get("type"))
    return found[0] in (".answer", ".records.answer") and (
        other in re.findall(r"\w+", str(found[2])) or (below(question, "addr") and not found[1])
    )


def flags_of_errors(question, steps, found, settings):
    """When Consul cannot parse a query, its error response echoes all of the query's flags."""
    return (
        found[0] == ".flags"
        and found[1].split()[:1] == ["qr"]
        and set(found[2].split()) - set(found[1].split()) <= {"ra", "ad", "cd", "z", "tc"}
        and "aa" not in found[2]
    )


def datacenter_written_as_later(question, steps, found, settings):
    """Proconsul accepts the form NAME.service.dc1.dc.consul, which Consul added in 1.14."""
    return (
        below(question, settings["datacenter"].lower() + ".dc")
        or b"\2dc" in bytes.fromhex(question.get("raw", "")).lower()
    )


def backslashes(question, steps, found, settings):
    """Consul treats backslashes in metadata as escapes, so its response may fit where Proconsul's
    is truncated."""
    return "\\\\" in json.dumps(found[1:]) or (
        found[0] == ".flags" and "tc" in found[1] and "\\\\" in json.dumps(steps)
    )


def addresses_in_any_spelling(question, steps, found, settings):
    """Proconsul finds a service by reverse lookup regardless of the notation of its registered
    address."""
    return below(question, "arpa") and found[2] in ("", 2, 3) and (found[1] in ("PTR", 0))


def undecodable_responses(question, steps, found, settings):
    """Consul sends invalid names, which Proconsul omits: targets with empty labels, which end the
    message early, and PTR targets over 255 bytes when the domain is long."""
    return (
        found[0] == ".records.bytes"
        and not found[1]
        or (
            found[:3] in ((".rcode", 2, 0), (".rcode", 3, 0))
            and below(question, "arpa")
            and len(settings.get("domain", "")) > 160
        )
    )


def pointers_forwards(question, steps, found, settings):
    """Proconsul rejects compression pointers that point forward. Consul follows them."""
    return found[:2] == (".rcode", 1) and "c0" in question.get("raw", "")


def names_from_recursors(question, steps, found, settings):
    """Proconsul compresses names from recursors only as a whole, not by suffix."""
    return (
        found[0] == ".size" and bool(settings.get("recursors")) and ".example" in json.dumps(steps)
    )


def reverse_names_with_leading_zeros(question, steps, found, settings):
    """In Proconsul, a reverse name with leading zeros matches nothing. Consul finds services with
    it."""
    return below(question, "in-addr.arpa") and any(
        len(label) > 1 and label.startswith("0") for label in question["name"].split(".")
    )


def spaces_in_names(question, steps, found, settings):
    """Consul never compresses a name that contains a space."""
    return found[0] == ".size" and any(
        " " in str(step["json"].get("Service", step["json"]).get("Address", ""))
        for step in steps
        if step["do"] == "register"
    )


def records_in_a_question(question, steps, found, settings):
    """Proconsul skips the records in a query without decoding them, except for OPT in the
    additional section. Consul returns FORMERR if they are malformed."""
    counts = (
        question.get("counts")
        or [int(question["raw"][at : at + 4] or "0", 16) for at in (8, 12, 16, 20)]
        if "raw" in question or "counts" in question
        else [1]
    )
    return (
        any(counts[1:] if "raw" in question else counts[1:3])
        and found[0] == ".rcode"
        and found[2] == 1
    )


def own_names_are_never_forwarded(question, steps, found, settings):
    """Consul forwards DS queries to its recursors, even for names in its own domain."""
    return bool(settings.get("recursors")) and (
        question.get("type") == 43 or "002b" in question.get("raw", "")
    )


def metadata_instead_of_an_address(question, steps, found, settings):
    """In a truncated response, Consul keeps the first additional record of each target, even if
    that record is TXT metadata instead of an address."""
    return (
        found[0] == ".records.additional"
        and found[1] == []
        and all(" TXT " in text for text in found[2])
    )


def responses_larger_than_the_client_accepts(question, steps, found, settings):
    """Consul truncates only service responses, so its other responses can exceed the client's UDP
    size."""
    size = (question.get("edns") or {}).get("size", 0)
    return not question.get("tcp") and "raw" not in question and found[3] > max(512, size)


def nodes_without_an_address(question, steps, found, settings):
    """Consul returns a CNAME to the root for a node that has no address."""
    addresses = {}
    for step in steps:
        name = step["json"].get("Node", "").lower() if step["json"] else ""
        if step["do"] == "deregister" and "ServiceID" not in step["json"]:
            addresses.pop(name, None)
        elif step["do"] == "register" and not (
            step["json"].get("SkipNodeUpdate") and name in addresses
        ):
            addresses[name] = step["json"].get("Address", "")
    return "" in addresses.values() and "CNAME" in json.dumps(found[:3])


def at_least_one_record(question, steps, found, settings):
    """If not even one record fits into 512 bytes, Consul sometimes returns none. Proconsul returns
    one."""
    long_names = any(len(word) > 80 for word in json.dumps(steps).split('"'))
    return (
        long_names
        and found[0] in (".answer", ".records.answer", ".records.additional")
        and not found[2]
    )


def lies_are_passed_on(question, steps, found, settings):
    """Proconsul forwards a malformed query to the recursor unchanged. Consul re-encodes it."""
    return (
        bool(settings.get("recursors"))
        and ("counts" in question or "raw" in question)
        and (found[1] in (2, None) or found[0] == ".question")
    )


def spelling_of_addresses_behind_names(question, steps, found, settings):
    """Proconsul keeps the case of a registered `addr` name. Consul returns it in lower case."""
    return ".addr." in str(found[1]) and str(found[1]).lower() == str(found[2]).lower()


def names_that_lead_to_themselves(question, steps, found, settings):
    """For a CNAME whose target ends in the queried name, Consul compresses the target with a
    pointer to the question name. Proconsul points only to the domain."""
    return found[0] == ".size" and any(
        str(address).strip(".").endswith(question.get("name", "?"))
        for step in steps
        if step["do"] == "register"
        for address in (step["json"].get("Address"), step["json"].get("Service", {}).get("Address"))
    )


def name_servers_beside_the_soa(question, steps, found, settings):
    """In the response to an SOA query, Proconsul's NS records have TTL 0 instead of node_ttl."""
    return (
        found[0] == ".records.authority"
        and bool(found[1])
        and found[1] == [re.sub(r" \d+ NS ", " 0 NS ", text) for text in found[2]]
    )


def unknown_addresses(question, steps, found, settings):
    """Without recursors, Consul before 1.17.4 gives SERVFAIL for an unknown address."""
    reverse = below(question, "arpa") or b"\4arpa" in bytes.fromhex(question.get("raw", "")).lower()
    return reverse and not settings.get("recursors") and found[:3] == (".rcode", 3, 2)


def ttl_of_the_primary(question, steps, found, settings):
    """In Proconsul, the entry "*" of service_ttl does not apply to the tag master."""
    configs = [step["json"] for step in steps if step["do"] == "config"]
    texts = [re.sub(r" \d+ (?=[A-Z]+ )", " ", json.dumps(side)) for side in found[1:3]]
    return (
        "*" in (configs or [{}])[-1].get("service_ttl", {})
        and "master" in json.dumps(steps).lower()
        and found[0].startswith(".records")
        and texts[0] == texts[1]
        and all(re.search(r" 0 [A-Z]+ ", text) for text in set(found[1]) - set(found[2]))
    )


RULES = [
    ttl_of_the_primary,
    unknown_addresses,
    name_servers_beside_the_soa,
    names_that_lead_to_themselves,
    spelling_of_addresses_behind_names,
    lies_are_passed_on,
    at_least_one_record,
    responses_larger_than_the_client_accepts,
    nodes_without_an_address,
    metadata_instead_of_an_address,
    own_names_are_never_forwarded,
    records_in_a_question,
    responses_that_consul_cannot_encode,
    names_in_the_alternative_domain,
    addresses_of_another_type,
    flags_of_errors,
    datacenter_written_as_later,
    backslashes,
    addresses_in_any_spelling,
    undecodable_responses,
    pointers_forwards,
    names_from_recursors,
    reverse_names_with_leading_zeros,
    spaces_in_names,
]


def explains(question, steps, found, settings):
    """Returns whether the difference is an accepted one."""
    return any(rule(question, steps, found, settings) for rule in RULES)
