"""Random values for the configuration keys that a reload applies. Every combination is valid."""
import copy

from .definitions import service_definition
from .names import GOSSIP_KEYS, TARGET_PORT, TOKENS

SWITCH = (True, False)

# A site keeps working with any of these values.
HARMLESS = {
    "node_meta": ({"rack": "1"}, {"rack": "2"}),
    "log_level": ("info", "debug"),
    "raft_snapshot_threshold": (16, 200),
    "raft_snapshot_interval": ("1s", "3s"),
    "raft_trailing_logs": (1, 50),
    "session_check_grace": ("0s", "5s"),
    "leave_ends_sessions": SWITCH,
    "check_update_interval": ("0s", "1s"),
    "check_output_max_size": (1, 65536),
    "discard_check_output": SWITCH,
    "enable_agent_tls_for_checks": SWITCH,
    "server_name": ("localhost",),
    "consul_agent_cidrs": (["127.0.0.0/8"],),
    "acl.enable_token_persistence": SWITCH,
    "telemetry.prefix_filter": (["-consul.raft"], ["+consul.http"]),
    "dns_config.a_record_limit": (1, 8),
    "dns_config.advertise_ra": SWITCH,
    "dns_config.allow_stale": SWITCH,
    "dns_config.disable_compression": SWITCH,
    "dns_config.enable_additional_node_meta_txt": SWITCH,
    "dns_config.enable_truncate": SWITCH,
    "dns_config.max_stale": ("1s", "5s"),
    "dns_config.negative_ns": SWITCH,
    "dns_config.node_ttl": ("5s",),
    "dns_config.only_passing": SWITCH,
    "dns_config.recursor_strategy": ("random", "sequential"),
    "dns_config.recursor_timeout": ("50ms", "500ms"),
    "dns_config.resolve_host_names": SWITCH,
    "dns_config.service_ttl": ({"*": "5s"}, {"web": "1s", "p*": "2s"}),
    "dns_config.soa.expire": (60,),
    "dns_config.soa.min_ttl": (5,),
    "dns_config.soa.refresh": (60,),
    "dns_config.soa.retry": (60,),
    "dns_config.soa.use_query_name": SWITCH,
    "dns_config.udp_answer_limit": (1, 8),
}

# These values make an agent refuse some clients. Only the variant "tight-limits" uses them.
RESTRICTIVE = {
    "enable_script_checks": (False,),
    "enable_local_script_checks": (True,),
    "rpc_allowed_cidrs": (["127.0.0.0/8"],) * 5 + (["10.0.0.0/8"],),
    "http_config.allowed_hosts": (["a.example"],),
    "http_config.authenticate_first": (True, False),
    "http_config.idle_timeout": ("1s",),
    "http_config.max_header_bytes": (4096,),
    "http_config.read_header_timeout": ("1s",),
    "http_config.read_timeout": ("1s",),
    "http_config.write_timeout": ("1s",),
    "limits.http_max_conns_per_client": (10, 40),
    "limits.https_handshake_timeout": ("100ms",),
    "limits.kv_max_value_size": (1000, 100_000),
    "limits.request_limits.mode": ("enforcing", "permissive"),
    "limits.request_limits.read_rate": (5, 20),
    "limits.request_limits.write_rate": (5, 20),
    "limits.rpc_max_burst": (20,),
    "limits.rpc_max_conns_per_client": (3, 10),
    "limits.rpc_rate": (20,),
    "limits.txn_max_req_len": (1000, 100_000),
}

RECOVERY_TOKEN = "recovery"
TOKEN_USES = ("default", "agent", "dns", "replication", "config_file_service_registration")


def values_from(table, dice):
    return {key: dice.choice(table[key]) for key in dice.some(table)}


def registrations(swarm, dice, agent):
    member = dice.choice(swarm.members_of[agent])
    services = dice.some([service_definition(swarm, dice), member.file_definition(dice)])
    # A deployment changes more services at once than the agent sends at once.
    release = dice.one("v1", "v2")
    services += [{"name": "app-%d" % i, "tags": [release]} for i in range(dice.one(0, 0, 8))]
    script = {"args": ["true"], "interval": "1s"}
    checks = [{"name": "script-%d" % i} | script for i in range(dice.one(0, 1, 3))]
    return {"services": services, "checks": checks}


def watches(swarm, dice):
    watch = dice.one({"type": "keyprefix", "prefix": "a/b"}, {"type": "checks"}, {"type": "event"})
    handler = {"path": "http://%s:%d/" % (swarm.outside, TARGET_PORT), "timeout": "1s"}
    watch |= dice.one(
        {"args": dice.one(["true"], ["false"], ["sleep", "2"], ["missing"])},
        {"handler_type": "http", "http_handler_config": handler},
    )
    return {"watches": dice.some([watch])}


def backups(dice, agent):
    return {
        "backup.directory": agent.data_dir + dice.one("-a", "-b"),
        "backup.interval": dice.one("1s", "1s", "3s"),
        "backup.retain": dice.one(1, 3),
    }


def credentials(swarm, dice, agent):
    chosen = {}
    if "acl" in swarm.variants:
        older_keys = ["acl_token", "acl_agent_token", "acl_replication_token"]
        key = dice.choice(["acl.tokens." + use for use in TOKEN_USES] + older_keys)
        chosen[key] = swarm.token(dice)
        recovery = "acl.tokens.agent_recovery", "acl.tokens.agent_master", "acl_agent_master_token"
        chosen[dice.choice(recovery)] = RECOVERY_TOKEN
        if agent.is_server and dice.chance(0.2):
            chosen["revoked_tokens"] = [dice.one(min(TOKENS), *swarm.revocable)]
    if "encrypt" in swarm.variants:
        # The stage "finish" would remove a key that other agents still use.
        chosen["encrypt"] = dice.choice(GOSSIP_KEYS[:2])
        chosen["encrypt_rotation"] = dice.one("install", "use")
    if "generated" in swarm.variants and agent.is_server:
        chosen["auto_encrypt.ca_key_file"] = str(agent.config_dir / "ca-key.pem")
        chosen["check_ca_file"] = str(agent.config_dir / "database-ca.pem")
    return chosen


def tls(swarm, dice, agent):
    """Changes the keys of one section. The verification can cut the agent off until the next
    reload."""
    section = dice.one("", "tls.defaults.", "tls.internal_rpc.", "tls.https.")
    cipher = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    chosen = dice.one({"tls_min_version": "TLSv1_3"}, {"tls_cipher_suites": cipher})
    initial = swarm.initial_config[agent]
    if initial.get("cert_file"):
        chosen |= {key: initial[key] for key in ("cert_file", "key_file")}
        chosen |= dice.one({"ca_file": initial["ca_file"]}, {"ca_path": swarm.ca_path})
        switches = ["verify_incoming"]
        if section != "tls.https.":
            switches += ["verify_outgoing", "verify_server_hostname"]
        if not section:
            switches += ["verify_incoming_rpc", "verify_incoming_https"]
        chosen |= dict.fromkeys(dice.some([dice.choice(switches)]), True)
    return {section + key: value for key, value in chosen.items()}


def harmless_settings(swarm, dice, agent):
    """Returns {path of a key: value}, with which a new site can start."""
    chosen = values_from(HARMLESS, dice) | registrations(swarm, dice, agent) | watches(swarm, dice)
    chosen["recursors"] = dice.some([swarm.outside, "%s:%d" % (swarm.outside, TARGET_PORT)])
    chosen["recursors"] += dice.one([], [], ["a.example"])
    if agent.is_server and ("backups" in swarm.variants or dice.chance(0.3)):
        chosen |= backups(dice, agent)
    return chosen


def any_settings(swarm, dice, agent):
    """Like harmless_settings(), but the site may not converge until they are undone."""
    chosen = harmless_settings(swarm, dice, agent)
    if "tight-limits" in swarm.variants:
        chosen |= values_from(RESTRICTIVE, dice)
    if dice.chance(0.5):
        chosen |= credentials(swarm, dice, agent)
    if dice.chance(0.3):
        chosen |= tls(swarm, dice, agent)
    return chosen


def final(swarm, dice, agent):
    """Returns the settings with which the oracles run. The handler fails up to twice, and its key
    never changes."""
    script = 'echo >>"$0.runs"; test $(wc -l <"$0.runs") -gt $1 && touch "$0.handled"'
    args = ["sh", "-c", script, agent.data_dir, str(dice.one(0, 1, 2))]
    watch = dice.one({"type": "key", "key": "still"}, {"type": "keyprefix", "prefix": "still/"})
    chosen = {"dns_config.service_ttl": {"*": "5s"}, "watches": [watch | {"args": args}]}
    if "acl" in swarm.variants:
        chosen["acl.tokens.agent_recovery"] = RECOVERY_TOKEN
    return chosen


def write(swarm, agent, chosen):
    """Writes the agent's initial configuration with these changes, and returns the file's path."""
    agent.extra = copy.deepcopy(swarm.initial_config[agent])
    for path, value in chosen.items():
        *sections, name = path.split(".")
        parent = agent.extra
        for section in sections:
            parent = parent.setdefault(section, {})
        parent[name] = value
    swarm.note(agent, "SETTINGS %s" % chosen)
    return agent.write_config()
