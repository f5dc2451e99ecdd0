#!/usr/bin/python
"""Records the revision of the site directory that the host is about to receive."""
from ansible.module_utils import proconsul, proconsul_site
from ansible.module_utils.basic import AnsibleModule


def main():
    module = AnsibleModule({"revision": {"required": True}}, supports_check_mode=True)
    if not module.check_mode:
        # A new host has neither the package's directory nor its user yet.
        proconsul.CONFIG_DIR.mkdir(mode=0o750, exist_ok=True)
        text = module.params["revision"] + "\n"
        try:
            proconsul.replace_file(proconsul_site.REVISION_FILE, text, "root", 0o644)
        except OSError as error:
            module.fail_json(msg=str(error))
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
