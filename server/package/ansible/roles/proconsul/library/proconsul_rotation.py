#!/usr/bin/python
"""Sets encrypt_rotation to `stage`, and reloads a running agent. "none" removes the setting."""
from ansible.module_utils import proconsul, proconsul_change, proconsul_detached
from ansible.module_utils.basic import AnsibleModule


def set_stage(module, stage):
    text = None if stage == "none" else proconsul.rotation_text(stage)
    proconsul_change.write({proconsul.ROTATION_FILE: text})
    if proconsul.is_running(module):
        proconsul_change.reload(module)


def main():
    module = AnsibleModule(
        {"stage": {"required": True, "choices": ["use", "finish", "none"]}},
        supports_check_mode=True,
    )
    try:
        if not module.check_mode:
            proconsul_detached.lock()
            set_stage(module, module.params["stage"])
    except (proconsul.Failure, OSError) as error:
        module.fail_json(msg=str(error))
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
