"""The swarm test. docs/internals/swarm.md describes it and its modules."""
