#!/usr/bin/python
"""Passes one request of a `site` command on to the host's agent, and returns the response."""
from ansible.module_utils import proconsul_site
from ansible.module_utils.basic import AnsibleModule

TIMEOUT_S = 100  # The command itself gives up after 120 s.


def main():
    # In check mode, the command has the option -dry-run, and only reads.
    module = AnsibleModule(
        {
            "method": {"required": True},
            "path": {"required": True},
            "token": {"required": True, "no_log": True},
            "body": {"required": True},
        },
        supports_check_mode=True,
    )
    request = [module.params[name] for name in ("method", "path", "token", "body")]
    status, body = proconsul_site.send(*request, TIMEOUT_S)
    if status == 0:
        module.fail_json(msg="The agent has not responded: " + body)
    module.exit_json(status=status, body=body)


if __name__ == "__main__":
    main()
