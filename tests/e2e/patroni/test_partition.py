"""Tests what becomes of a primary that is cut off from the rest of the site."""
from harness import Site


def test_a_primary_that_is_cut_off_is_replaced_and_returns_as_a_replica():
    with Site(3, tls=True, namespaces=True) as site:
        cluster = site.start_patroni(3)
        old = cluster.wait_primary()
        with cluster.writer() as writer:
            old.host.cut()
            new = cluster.wait_primary(other_than=old)
            cluster.wait_dns(new)
            writer.wait_progress()
            site.heal()
            cluster.wait_replicas(2)
        writer.check(new)
