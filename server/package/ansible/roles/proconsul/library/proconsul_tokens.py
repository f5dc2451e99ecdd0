#!/usr/bin/python
"""Fails if the servers definitely reject one of `tokens`, which maps file names to tokens."""
from ansible.module_utils import proconsul_site
from ansible.module_utils.basic import AnsibleModule


def main():
    module = AnsibleModule(
        {"tokens": {"required": True, "type": "dict", "no_log": True}}, supports_check_mode=True
    )
    proconsul_site.check_tokens(module, module.params["tokens"])
    module.exit_json()


if __name__ == "__main__":
    main()
