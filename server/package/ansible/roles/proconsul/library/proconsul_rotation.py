#!/usr/bin/python
"""Sets encrypt_rotation to `stage`, and reloads a running agent. "none" removes the setting."""
from ansible.module_utils import proconsul
from ansible.module_utils.basic import AnsibleModule


def main():
    module = AnsibleModule(
        {"stage": {"required": True, "choices": ["use", "finish", "none"]}},
        supports_check_mode=True,
    )
    stage = module.params["stage"]
    if not module.check_mode:
        text = None if stage == "none" else proconsul.rotation_text(stage)
        proconsul.write_file(proconsul.ROTATION_FILE, text)
        if proconsul.is_running(module):
            proconsul.systemctl(module, "reload", proconsul.SERVICE)
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
