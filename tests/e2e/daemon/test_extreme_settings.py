"""Tests that an agent works with the most extreme values that its configuration accepts."""
import json
import socket

from harness import BINARY, Site, run_program, wait_for


def test_the_web_ui_is_served_at_the_longest_path(tmp_path):
    name = "a" * 100
    with Site(1, {"ui": True, "ui_content_path": name}) as site:
        server = site.servers[0]
        assert server.request("GET", "/" + name)[1]["Location"] == "/%s/" % name
        assert server.request("GET", "/%s/main.js" % name)[0] == 200

        longer = tmp_path / "longer.json"
        longer.write_text(json.dumps({"data_dir": str(tmp_path), "ui_content_path": name + "a"}))
        assert "up to 100" in run_program([BINARY, "validate", longer]).stderr


def test_the_http_handler_of_a_watch_may_have_the_shortest_timeout():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        handler = {"path": "http://%s:%d/" % silent.getsockname(), "timeout": "1ns"}
        watch = {"type": "nodes", "handler_type": "http", "http_handler_config": handler}
        with Site(1, {"watches": [watch]}) as site:
            wait_for("the timeout", lambda: "Error calling handler" in site.servers[0].log())
