#!/usr/bin/python3
"""Unit tests for the DNS differ's comparison and query generation. No server is started."""
import json
import os
import random
import sys
import unittest

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.dirname(HERE), os.path.join(os.path.dirname(HERE), "differ")]

import dns.flags  # noqa: E402
import dns.message  # noqa: E402
import dns.rrset  # noqa: E402

import compare  # noqa: E402
import dns_accepted  # noqa: E402
import packets  # noqa: E402
import upstream  # noqa: E402
import worlds  # noqa: E402


def response(
    *records, name="web.service.consul.", flags=dns.flags.AA, rcode=0, additional=(), size=None
):
    """Encodes a DNS response. Each record is (type, data) or (type, data, TTL)."""
    message = dns.message.make_response(
        dns.message.make_query(name, "A", use_edns=size is not None, payload=size)
    )
    message.id = packets.QUERY_ID
    message.flags |= flags
    message.set_rcode(rcode)
    for section, wanted in ((message.answer, records), (message.additional, additional)):
        for kind, data, *ttl in wanted:
            owner = name if section is message.answer else "n1.node.dc1.consul."
            section.append(dns.rrset.from_text(owner, ttl[0] if ttl else 0, "IN", kind, data))
    return message.to_wire()


def same(ours, theirs):
    """Returns whether two servers that cycle through these responses are considered equal."""
    iterations = [iter(side * 500) for side in (ours, theirs)]
    found, _ = compare.compare(
        *[lambda iteration=iteration: next(iteration) for iteration in iterations]
    )
    return found is None


ONE, TWO, THREE = [("A", "10.0.0.%d" % number) for number in (1, 2, 3)]
SOA = "ns.consul. hostmaster.consul. %d 3600 600 86400 0"


class Compare(unittest.TestCase):
    def test_the_order_of_records_is_ignored(self):
        self.assertTrue(same([response(ONE, TWO)], [response(TWO, ONE)]))

    def test_all_other_differences_are_detected(self):
        other = [
            response(ONE),
            response(ONE, THREE),
            response(ONE, TWO, flags=0),
            response(ONE, TWO, rcode=3),
            response(ONE, ("A", "10.0.0.2", 5)),
            response(ONE, TWO, additional=[ONE]),
            response(ONE, TWO, size=512),
            response(ONE, TWO, flags=dns.flags.AA | dns.flags.TC),
            response(ONE, TWO, name="WEB.service.consul."),
            None,
            b"short",
            response(ONE, TWO)[:-1],
        ]
        for one in other:
            self.assertFalse(same([response(ONE, TWO)], [one]), one)
            self.assertFalse(same([one], [response(ONE, TWO)]), one)

    def test_response_sizes_are_compared(self):
        packed = response(ONE)
        owner = dns.message.from_wire(packed).question[0].name.to_wire()
        self.assertIn(b"\xc0\x0c", packed)
        self.assertFalse(same([packed], [packed.replace(b"\xc0\x0c", owner)]))

    def test_subsets_of_one_record_set_are_equal(self):
        parts = [response(ONE, TWO), response(TWO, THREE), response(THREE, ONE)]
        self.assertTrue(same(parts, list(reversed(parts))))
        self.assertFalse(same(parts[1:], parts[:1]))
        self.assertFalse(same(parts, [response(ONE), response(TWO), response(THREE)]))

    def test_serial_numbers_are_compared_as_times(self):
        self.assertTrue(same([response(("SOA", SOA % 1))], [response(("SOA", SOA % 2))]))

    def test_a_cname_must_come_first(self):
        alias = ("CNAME", "x.example.")
        self.assertFalse(same([response(alias, ONE)], [response(ONE, alias)]))

    def test_own_addresses_are_normalised(self):
        sides = [
            compare.summary(response(("A", address)), [(address, "<own>")])
            for address in ("127.1.1.1", "127.2.2.2")
        ]
        self.assertTrue(compare.same_at_once(*sides))


class Packets(unittest.TestCase):
    def test_a_plain_query_is_encoded_as_by_dnspython(self):
        query = dns.message.make_query("web.service.consul.", "SRV", use_edns=0, payload=1232)
        query.id = packets.QUERY_ID
        self.assertEqual(
            packets.encode(
                {"name": "web.service.consul", "type": 33, "flags": 0x100, "edns": {"size": 1232}}
            ),
            query.to_wire(),
        )

    def test_names_may_contain_any_byte(self):
        self.assertEqual(packets.name("a\\000b.\\046"), b"\3a\0b\1.\0")
        self.assertEqual(packets.name(""), b"\0")
        for byte in range(256):
            self.assertEqual(packets.labels(packets.text(bytes([byte]))), [bytes([byte])])

    def test_opt_records_may_be_several_and_have_names(self):
        one, other = packets.opt_record({"size": 600}), packets.opt_record({"size": 700})
        self.assertTrue(
            packets.encode({"edns": {"size": 600, "other": {"size": 700}}}).endswith(one + other)
        )
        self.assertTrue(
            packets.encode({"edns": {"size": 600, "owner": "x"}}).endswith(b"\1x" + one)
        )

    def test_malformed_packets_are_encoded_as_specified(self):
        self.assertEqual(packets.encode({"raw": "00ff"}), b"\0\xff")
        self.assertEqual(packets.encode({"counts": [7], "tail": "abcd"})[4:12], b"\0\7" + bytes(6))
        self.assertFalse(packets.can_encode({"edns": {"options": [["8"]]}}))


class Upstream(unittest.TestCase):
    def test_equal_queries_get_equal_responses_of_all_kinds(self):
        reported = set()
        for number in range(200):
            query = packets.encode({"name": "n%d.example" % number})
            self.assertEqual(upstream.respond(query), upstream.respond(query))
            message = dns.message.from_wire(upstream.respond(query))
            reported.add((message.rcode(), len(message.answer)))
        self.assertGreater(len(reported), 4)
        self.assertIsNone(upstream.respond(b"rubbish"))


class Worlds(unittest.TestCase):
    def world(self, seed):
        source = random.Random(seed)
        settings = worlds.settings(source)
        steps, catalog = worlds.catalog_steps(source, settings)
        return [settings, worlds.dns_config(source), steps] + [
            worlds.question(source, catalog) for _ in range(40)
        ]

    def test_a_seed_gives_the_same_queries_again(self):
        for seed in range(20):
            self.assertEqual(json.dumps(self.world(seed)), json.dumps(self.world(seed)))

    def test_every_generated_query_can_be_encoded(self):
        for seed in range(40):
            for question in self.world(seed)[3:]:
                self.assertLessEqual(len(packets.encode(json.loads(json.dumps(question)))), 65535)

    def test_all_kinds_of_query_are_generated(self):
        questions = [question for seed in range(60) for question in self.world(seed)[3:]]
        for member in ("tcp", "edns", "raw", "counts", "tail", "opcode", "class", "more"):
            self.assertTrue(any(member in question for question in questions), member)
        for word in (".node.", ".service.", ".addr.", "in-addr", "ip6", "_tcp"):
            self.assertTrue(
                any(word in question.get("name", "").lower() for question in questions), word
            )

    def test_generated_names_reach_and_exceed_the_length_limit(self):
        sizes = {
            len(packets.name(question["name"]))
            for seed in range(200)
            for question in self.world(seed)[3:]
            if "name" in question
        }
        self.assertLessEqual({255, 256}, sizes)

    def test_all_kinds_of_catalog_change_are_generated(self):
        source = random.Random(1)
        steps, catalog = worlds.catalog_steps(source, worlds.settings(source))
        changes = [worlds.change(source, catalog, steps) for _ in range(200)]
        self.assertEqual({step["do"] for step in changes}, {"register", "deregister"})
        for member in ("Service", "Check", "Address", "ServiceID"):
            self.assertTrue(any(member in step["json"] for step in changes), member)


class Accepted(unittest.TestCase):
    def test_an_unlisted_difference_is_not_accepted(self):
        question = {"name": "web.service.consul"}
        settings = {"datacenter": "dc1"}
        for found in (
            (".rcode", 0, 3),
            (".answer", "A", ""),
            (".records.answer", ["a 0 A 1"], ["a 0 A 2"]),
            (".flags", "qr aa", "qr aa tc"),
            (".size", [100], [90]),
            (".rcode", None, 0),
        ):
            self.assertFalse(dns_accepted.explains(question, [], found + (100,), settings), found)

    def test_nodes_without_an_address_are_recognised(self):
        def step(do, **document):
            return {"do": do, "json": dict(document, Node="n1")}

        plain, check = step("register", Address="10.0.0.1"), step(
            "register", SkipNodeUpdate=True, Check={}
        )
        gone = step("deregister")
        for steps, expected in (
            ([plain], False),
            ([plain, check], False),
            ([check], True),
            ([plain, gone, check], True),
            ([step("register"), plain], False),
        ):
            self.assertEqual(
                dns_accepted.nodes_without_an_address({}, steps, (".answer", "", "CNAME"), {}),
                expected,
            )


if __name__ == "__main__":
    unittest.main()
