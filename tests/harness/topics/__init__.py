"""Helpers for the tests of single topics. The classes in the parent package never import them."""
