/* Tests that configuration files and flags are accepted as in Consul, and that every error names
 * the problem. Where Consul has a message for an error, the expected text was taken from Consul
 * 1.8.7. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/slice.h"
#include "server/config/config_internal.h"
#include "tests/unit/support/config_fixture.h"
#include "tests/unit/support/unit.h"

/* Test cases that each give the contents of a configuration file. The file must load if `expected`
 * is NULL, and otherwise fail with an error that contains `expected`. */
static const struct {
    const char *name, *json, *expected;
} file_cases[] = {
    {"smallest", "{" BASE "}", NULL},
    {"empty file has no data_dir", "{}", "data_dir cannot be empty"},
    {"empty data_dir", "{\"server\": true, \"data_dir\": \"\"}", "data_dir cannot be empty"},
    {"null is as if unset", "{" BASE ", \"datacenter\": null, \"ports\": null}", NULL},
    {"no text at all", "", "data_dir cannot be empty"},
    {"a list of one section is the section",
     "{" BASE ", \"performance\": [{\"raft_multiplier\": 11}]}",
     "performance.raft_multiplier cannot be 11"},
    {"lists of one thing are the thing",
     "{\"data_dir\": [\"/nowhere\"], \"server\": [[true]], \"bind_addr\": [\"127.0.0.1\"], "
     "\"node_meta\": [{\"a\": [\"b\"]}], \"recursors\": [[\"8.8.8.8\"]], \"services\": [[{"
     "\"name\": [\"x\"], \"port\": [80], \"weights\": [{\"passing\": [5]}]}]]}",
     NULL},
    {"a list of two sections", "{" BASE ", \"ports\": [{\"dns\": 1}, {\"http\": 2}]}",
     "'ports' expected a map, got 'slice'"},
    {"a list of no thing", "{" BASE ", \"node_name\": []}",
     "'node_name' expected type 'string', got unconvertible type 'slice'"},
    {"a list of a number for a section", "{" BASE ", \"ports\": [5]}",
     "'ports' expected a map, got 'float64'"},
    {"case of keys does not matter", "{" BASE ", \"Datacenter\": \"x\", \"PORTS\": {\"Http\": 1}}",
     NULL},
    {"unknown key", "{" BASE ", \"nosuchkey\": 1}", "invalid config key nosuchkey (did you mean"},
    {"nearest key is named", "{" BASE ", \"boostrap_expect\": 1}",
     "invalid config key boostrap_expect (did you mean bootstrap_expect?)"},
    {"nearest key in a section", "{" BASE ", \"dns_config\": {\"only_pasing\": true}}",
     "(did you mean dns_config.only_passing?)"},
    {"unknown section", "{" BASE ", \"foo\": {\"x\": 1}}", "invalid config key foo"},
    {"file is named", "{\"x\": 1}", "case.json"},
    {"not JSON", "{", "failed to parse"},
    {"text behind JSON", "{" BASE "} x", "failed to parse"},
    {"not an object", "[]", "expected an object, got 'slice'"},
    {"text for bool", "{\"server\": \"true\"}",
     "'server' expected type 'bool', got unconvertible type 'string'"},
    {"number for bool", "{\"server\": 1}",
     "'server' expected type 'bool', got unconvertible type 'float64'"},
    {"text for port", "{\"ports\": {\"http\": \"8500\"}}",
     "'ports.http' expected type 'int', got unconvertible type 'string'"},
    {"fraction for int is cut", "{" BASE ", \"ports\": {\"http\": 8500.5}}", NULL},
    {"huge int", "{" BASE ", \"ports\": {\"http\": 1e300}}", "ports.http: invalid port"},
    {"number for section", "{\"ports\": 5}", "'ports' expected a map, got 'float64'"},
    {"text for list", "{\"retry_join\": \"a\"}",
     "'retry_join': source data must be an array or slice, got string"},
    {"number in list", "{\"retry_join\": [\"a\", 1]}",
     "'retry_join[1]' expected type 'string', got unconvertible type 'float64'"},
    {"number in map", "{\"node_meta\": {\"x\": 1}}", "'node_meta[x]' expected type 'string'"},
    {"number for duration", "{\"session_ttl_min\": 5}", "'session_ttl_min' expected type 'string'"},
    {"duration without unit", "{\"session_ttl_min\": \"5\"}",
     "session_ttl_min: invalid duration: \"5\": time: missing unit in duration \"5\""},
    {"negative duration", "{" BASE ", \"session_ttl_min\": \"-5s\"}", "session_ttl_min cannot be"},
    {"bad duration of an ignored key", "{" BASE ", \"ae_interval\": \"5\"}",
     "ae_interval: invalid"},
    /* Server role and bootstrapping. */
    {"bootstrap twice", "{" BASE ", \"bootstrap\": true, \"bootstrap_expect\": 3}",
     "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive"},
    {"expect needs server", "{\"data_dir\": \"/x\", \"bootstrap_expect\": 3}",
     "'bootstrap_expect > 0' requires 'server = true'"},
    {"bootstrap needs server", "{\"data_dir\": \"/x\", \"bootstrap\": true}",
     "'bootstrap = true' requires 'server = true'"},
    {"negative expect", "{" BASE ", \"bootstrap_expect\": -1}",
     "bootstrap_expect cannot be -1. Must be greater than or equal to zero"},
    {"too many expected", "{" BASE ", \"bootstrap_expect\": 1000}", "bootstrap_expect cannot be"},
    /* Datacenter names, domains, and the node's name, ID and metadata. */
    {"datacenter with blank", "{" BASE ", \"datacenter\": \"a b\"}",
     "datacenter cannot be \"a b\". Please use only [a-z0-9-_]"},
    {"alternative domain that begins like a name", "{" BASE ", \"alt_domain\": \"node.x\"}",
     "alt_domain cannot start with {service,connect,node,query,addr,dc1}"},
    {"alternative domain that begins with the datacenter",
     "{" BASE ", \"datacenter\": \"East\", \"alt_domain\": \"east.x\"}",
     "alt_domain cannot start with {service,connect,node,query,addr,east}"},
    {"alternative domain of one such label", "{" BASE ", \"alt_domain\": \"node\"}", NULL},
    {"datacenter empty", "{" BASE ", \"datacenter\": \"\"}", "datacenter cannot be empty"},
    {"node name with blank is only warned of", "{" BASE ", \"node_name\": \"a b\"}", NULL},
    {"node id of wrong form", "{" BASE ", \"node_id\": \"abc\"}", "specified NodeID is invalid"},
    {"reserved meta", "{" BASE ", \"node_meta\": {\"consul-x\": \"y\"}}",
     "node_meta invalid: Couldn't load metadata pair ('consul-x', 'y'): Key prefix 'consul-' is "
     "reserved for internal use"},
    {"meta with blank key", "{" BASE ", \"node_meta\": {\"\": \"y\"}}", "Key cannot be blank"},
    {"meta with bad key", "{" BASE ", \"node_meta\": {\"a b\": \"y\"}}",
     "Key contains invalid characters"},
    /* Addresses and ports. */
    {"bind not an address", "{" BASE ", \"bind_addr\": \"foo\"}", "bind_addr: invalid ip address"},
    {"bind several", "{" BASE ", \"bind_addr\": \"127.0.0.1 127.0.0.2\"}",
     "bind_addr cannot contain multiple addresses. Use 'addresses.{dns,http,https}' instead."},
    {"advertise any", "{" BASE ", \"advertise_addr\": \"0.0.0.0\"}",
     "Advertise address cannot be 0.0.0.0, :: or [::]"},
    {"advertise the wrong family", "{" BASE ", \"advertise_addr_ipv6\": \"10.0.0.1\"}",
     "advertise_addr_ipv6 must be an ipv6 address"},
    {"advertise the wrong WAN family", "{" BASE ", \"advertise_addr_wan_ipv4\": \"fd00::1\"}",
     "advertise_addr_wan_ipv4 must be an ipv4 address"},
    {"advertise any of a family", "{" BASE ", \"advertise_addr_ipv6\": \"::\"}",
     "advertise_addr_ipv6 cannot be"},
    {"client not an address", "{" BASE ", \"client_addr\": \"foo\"}",
     "client_addr: invalid ip address: foo"},
    {"client several", "{" BASE ", \"client_addr\": \"127.0.0.1 127.0.0.2\"}", NULL},
    {"client socket", "{" BASE ", \"client_addr\": \"unix:///tmp/x\"}",
     "client_addr cannot be a unix socket"},
    {"interface template", "{" BASE ", \"client_addr\": \"{{ GetInterfaceIP \\\"lo\\\" }}\"}",
     NULL},
    {"template in a list", "{" BASE ", \"client_addr\": \"127.0.0.2 {{GetInterfaceIP `lo`}}\"}",
     NULL},
    {"template of no interface", "{" BASE ", \"bind_addr\": \"{{ GetInterfaceIP \\\"no0\\\" }}\"}",
     "found no address"},
    {"template not known", "{" BASE ", \"bind_addr\": \"{{ GetAnyIP }}\"}", "is not supported"},
    {"template of an optional address",
     "{" BASE ", \"advertise_addr\": \"{{ GetInterfaceIP `no0` }}\"}", NULL},
    {"template of an allow list",
     "{" BASE ", \"serf_lan_allowed_cidrs\": [\"{{ GetInterfaceIP `no0` }}\"]}",
     "found no address"},
    {"http socket", "{" BASE ", \"addresses\": {\"http\": \"unix:///tmp/x 127.0.0.1\"}}", NULL},
    {"socket without a path", "{" BASE ", \"addresses\": {\"http\": \"unix://\"}}",
     "1 to 107 bytes"},
    {"dns socket", "{" BASE ", \"addresses\": {\"dns\": \"unix:///tmp/x\"}}",
     "cannot be a unix socket"},
    {"socket mode", "{" BASE ", \"unix_sockets\": {\"mode\": \"rw\"}}", "must be an octal number"},
    {"short timeout", "{" BASE ", \"http_config\": {\"read_timeout\": \"5ms\"}}", "at least 1s"},
    {"short rejoin age", "{" BASE ", \"server_rejoin_age_max\": \"1h\"}", "at least 6h"},
    {"reconnect time of a server",
     "{" BASE ", \"server\": true, \"advertise_reconnect_timeout\": \"1h\"}",
     "only be used on a client"},
    {"template without end", "{" BASE ", \"bind_addr\": \"{{ GetPrivateIP\"}", "{{ without }}"},
    {"port too large", "{" BASE ", \"ports\": {\"http\": 70000}}",
     "ports.http: invalid port: 70000"},
    {"port zero disables", "{" BASE ", \"ports\": {\"http\": 0}}", NULL},
    {"server port needed", "{" BASE ", \"ports\": {\"server\": -1}}", "cannot be disabled"},
    {"ports meet", "{" BASE ", \"ports\": {\"dns\": 8300}}",
     "RPC Advertise address 127.0.0.1:8300 already configured for DNS"},
    {"equal ports on other addresses",
     "{" BASE ", \"client_addr\": \"127.0.0.2\", \"ports\": {\"dns\": 8300}}", NULL},
    {"recursor not an address", "{" BASE ", \"recursors\": [\"8.8.8.256\"]}",
     "invalid recursor address"},
    {"recursor of five numbers", "{" BASE ", \"recursors\": [\"8.8.8.8.8:53\"]}",
     "invalid recursor address"},
    {"recursor with two ports", "{" BASE ", \"recursors\": [\"foo:1:2\"]}",
     "invalid recursor address"},
    {"recursor's port too high", "{" BASE ", \"recursors\": [\"foo:65536\"]}",
     "invalid recursor address"},
    {"recursor that is no name", "{" BASE ", \"recursors\": [\"foo/bar\"]}",
     "invalid recursor address"},
    {"recursors by name", "{" BASE ", \"recursors\": [\"ns1.example.com\", \"n_s-2:5353\"]}", NULL},
    {"recursors", "{" BASE ", \"recursors\": [\"8.8.8.8\", \"8.8.8.8:53\", \"[::1]:53\", \"::1\"]}",
     NULL},
    /* Value ranges and formats. */
    {"raft_multiplier", "{" BASE ", \"performance\": {\"raft_multiplier\": 11}}",
     "performance.raft_multiplier cannot be 11. Must be between 1 and 10"},
    {"raft_multiplier zero", "{" BASE ", \"performance\": {\"raft_multiplier\": 0}}",
     "performance.raft_multiplier cannot be 0. Must be between 1 and 10"},
    {"negative a_record_limit", "{" BASE ", \"dns_config\": {\"a_record_limit\": -1}}",
     "dns_config.a_record_limit cannot be -1. Must be greater than or equal to zero"},
    {"log level", "{" BASE ", \"log_level\": \"foo\"}",
     "Invalid log level: foo. Valid log levels are: [TRACE DEBUG INFO WARN ERR ERROR]"},
    {"service ttl", "{" BASE ", \"dns_config\": {\"service_ttl\": {\"*\": \"5\"}}}",
     "dns_config.service_ttl[*]: invalid duration"},
    {"encrypt", "{" BASE ", \"encrypt\": \"pUqJrVyVRj5jsiYEkM/tFQ==\"}", NULL},
    {"encrypt of no key's size", "{" BASE ", \"encrypt\": \"YWJj\"}",
     "encrypt has invalid key: it must have 16, 24 or 32 bytes"},
    {"networks", "{" BASE ", \"serf_lan_allowed_cidrs\": [\"10.0.0.0/8\", \"fd00::/8\"]}", NULL},
    {"an empty allow list entry", "{" BASE ", \"rpc_allowed_cidrs\": [\" \"]}", "invalid cidr"},
    {"a null allow list entry", "{" BASE ", \"rpc_allowed_cidrs\": [null]}", "invalid cidr"},
    {"bind with a blank", "{" BASE ", \"bind_addr\": \"127.0.0.1 \"}", NULL},
    {"no network", "{" BASE ", \"serf_lan_allowed_cidrs\": [\"10.0.0.0/8\", \"x\"]}",
     "serf_lan_allowed_cidrs: invalid cidr: x"},
    {"two addresses for gossip", "{" BASE ", \"serf_lan\": \"1.2.3.4 5.6.7.8\"}",
     "serf_lan: multiple addresses found: 1.2.3.4 5.6.7.8"},
    {"no time to probe", "{" BASE ", \"gossip_lan\": {\"probe_interval\": \"0s\"}}",
     "gossip_lan.probe_interval must be at least 1ms"},
    /* Security settings, which must never be silently ignored. */
    {"encrypt empty", "{" BASE ", \"encrypt\": \"\"}", NULL},
    {"verify_incoming", "{" BASE ", \"verify_incoming\": true}",
     "no CA certificates were provided"},
    {"verify_incoming off", "{" BASE ", \"verify_incoming\": false}", NULL},
    {"new tls", "{" BASE ", \"tls\": {\"internal_rpc\": {\"verify_server_hostname\": true}}}",
     "no CA certificate provided"},
    {"acl without deny",
     "{" BASE ", \"acl\": {\"enabled\": true, \"tokens\": {\"master\": \"m\"}}}", NULL},
    {"acl without a token",
     "{" BASE ", \"acl\": {\"enabled\": true, \"default_policy\": \"deny\"}}", NULL},
    {"acl with one token",
     "{" BASE ", \"acl\": {\"enabled\": true, \"default_policy\": \"deny\", "
     "\"tokens\": {\"master\": \"m\"}}}",
     NULL},
    {"recursor by an unknown template", "{" BASE ", \"recursors\": [\"{{ GetIt }}\"]}",
     "function \"GetIt\" is not supported"},
    {"recursor strategy", "{" BASE ", \"dns_config\": {\"recursor_strategy\": \"random\"}}", NULL},
    {"no recursor strategy", "{" BASE ", \"dns_config\": {\"recursor_strategy\": \"any\"}}",
     "Invalid recursor strategy: any"},
    {"negative max_stale", "{" BASE ", \"dns_config\": {\"max_stale\": \"-1s\"}}", "max_stale"},
    {"acl off", "{" BASE ", \"acl\": {\"enabled\": false, \"default_policy\": \"allow\"}}", NULL},
    {"legacy acl", "{" BASE ", \"acl_datacenter\": \"dc1\"}", NULL},
    {"https", "{" BASE ", \"ports\": {\"https\": 8501}}", NULL},
    {"https off", "{" BASE ", \"ports\": {\"https\": -1, \"grpc\": 8502, \"grpc_tls\": 8503}}",
     NULL},
    {"write filter", "{" BASE ", \"http_config\": {\"allow_write_http_from\": [\"127.0.0.0/33\"]}}",
     "invalid cidr"},
    {"default policy", "{" BASE ", \"acl\": {\"default_policy\": \"x\"}}",
     "Unsupported default ACL policy: x"},
    {"down policy", "{" BASE ", \"acl_down_policy\": \"x\"}", "Unsupported down ACL policy: x"},
    {"token of two lines", "{" BASE ", \"acl_token\": \"a\\nb\"}", "no control characters"},
    {"certificate without key", "{" BASE ", \"cert_file\": \"a\"}", "must be set together"},
    {"tls version", "{" BASE ", \"tls_min_version\": \"tls14\"}", "value tls14 not supported"},
    {"response header of the framing",
     "{" BASE ", \"http_config\": {\"response_headers\": {\"content-length\": \"1\"}}}",
     "http_config.response_headers: the server sets the content-length header itself"},
    {"response header of Consul's",
     "{" BASE ", \"http_config\": {\"response_headers\": {\"X-Consul-Index\": \"1\"}}}",
     "the server sets the X-Consul-Index header itself"},
    {"response headers",
     "{" BASE ", \"http_config\": {\"response_headers\": {\"X-Consul\": \"1\", \"Vary\": \"a\"}}}",
     NULL},
    /* Service and check definitions. */
    {"service", "{" BASE ", \"service\": {\"name\": \"a\"}}", NULL},
    {"service as list", "{" BASE ", \"service\": [{\"name\": \"a\"}]}", NULL},
    {"services not a list", "{" BASE ", \"services\": {\"name\": \"a\"}}",
     "'services': source data must be an array or slice, got map"},
    {"unknown key of service", "{" BASE ", \"service\": {\"name\": \"a\", \"prot\": 1}}",
     "invalid config key service.prot (did you mean service.port?)"},
    {"unknown key of its check",
     "{" BASE ", \"service\": {\"name\": \"a\", \"check\": {\"htp\": \"\"}}}",
     "invalid config key service.check.htp (did you mean service.check.http?)"},
    {"OS service check", "{" BASE ", \"check\": {\"name\": \"a\", \"os_service\": \"b\"}}",
     "check.os_service is refused: this check type is not supported"},
    {"bad interval", "{" BASE ", \"check\": {\"name\": \"a\", \"interval\": \"5\"}}",
     "check.interval: invalid duration: \"5\""},
    {"service not an object", "{" BASE ", \"services\": [1]}",
     "'services' expected a map, got 'float64'"},
};

static void test_config_files_are_accepted_or_refused_with_a_reason(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(file_cases) / sizeof(file_cases[0]); i++) {
        struct config *config = NULL;
        struct errmsg err;

        (void)write_file("case.json", file_cases[i].json);
        const int rc = load("-config-file @/case.json", &config, &err);
        if (file_cases[i].expected == NULL && rc != 0) {
            fail_msg("%s: refused: %s", file_cases[i].name, err.text);
        }
        if (file_cases[i].expected != NULL && rc == 0) {
            fail_msg("%s: taken", file_cases[i].name);
        }
        if (rc != 0 && strstr(err.text, file_cases[i].expected) == NULL) {
            fail_msg("%s: %s", file_cases[i].name, err.text);
        }
        if (rc == 0) {
            config_free(config);
        }
    }
    assert_int_equal(unlink(file_path("case.json")), 0);
}

static const struct {
    const char *name, *flags, *expected;
} flag_cases[] = {
    {"dev alone", "-dev", NULL},
    {"two dashes", "--dev", NULL},
    {"booleans with equals", "-dev=true -server=1 -ui=F", NULL},
    {"a boolean takes no second word", "-dev true", "Unexpected extra arguments: [true]"},
    {"bad boolean", "-server=maybe",
     "invalid boolean value \"maybe\" for -server: strconv.ParseBool: parsing \"maybe\": invalid "
     "syntax"},
    {"unknown", "-bogus", "flag provided but not defined: -bogus"},
    {"unknown with value", "-bogus=1", "flag provided but not defined: -bogus"},
    {"prefix of a flag", "-ser", "flag provided but not defined: -ser"},
    {"three dashes", "---dev", "bad flag syntax: ---dev"},
    {"only an equals sign", "-=1", "bad flag syntax: -=1"},
    {"extra", "extra", "Unexpected extra arguments: [extra]"},
    {"end of flags", "-dev -- extra", "Unexpected extra arguments: [extra]"},
    {"bad number", "-http-port=x",
     "invalid value \"x\" for flag -http-port: strconv.Atoi: parsing \"x\": invalid syntax"},
    {"huge number", "-http-port=99999999999999999999", "value out of range"},
    {"value missing", "-http-port", "flag needs an argument: -http-port"},
    {"bad duration", "-dev -retry-interval=5",
     "retry_interval: invalid duration: \"5\": time: missing unit in duration \"5\""},
    {"bad level", "-dev -log-level foo", "Invalid log level: foo"},
    {"missing file", "-dev -config-file @/missing.json", "missing.json"},
    {"hcl", "-dev -hcl datacenter=\"d\"", NULL},
    {"bad hcl", "-dev -hcl x=1", "x"},
    {"format", "-dev -config-format hcl", NULL},
    {"format json", "-dev -config-format json", NULL},
    {"format of neither kind", "-dev -config-format xml",
     "config: -config-format must be either 'hcl' or 'json'"},
    {"a value that is not UTF-8", "-dev -node \xff",
     "-node: out of memory, or a value that is not"},
    {"encrypt", "-dev -encrypt abc", "encrypt has invalid key: illegal base64 data"},
    {"data_dir by flag", "-server -data-dir /nowhere -bind 127.0.0.1 -bootstrap-expect 3", NULL},
    {"no data_dir", "-server", "data_dir cannot be empty"},
    {"meta without colon", "-dev -node-meta a -node-meta b:c:d", NULL},
};

static void test_flags_follow_go_syntax(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(flag_cases) / sizeof(flag_cases[0]); i++) {
        struct config *config = NULL;
        struct errmsg err;
        const int rc = load(flag_cases[i].flags, &config, &err);

        if ((rc == 0) != (flag_cases[i].expected == NULL)) {
            fail_msg("%s: %d %s", flag_cases[i].name, rc, err.text);
        }
        if (rc != 0 && strstr(err.text, flag_cases[i].expected) == NULL) {
            fail_msg("%s: %s", flag_cases[i].name, err.text);
        }
        if (rc == 0) {
            config_free(config);
        }
    }
}

/* As in Consul, one entry of `recursors` may list several addresses or use an address template. */
static void test_a_recursors_entry_may_list_several_addresses(void **state)
{
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    (void)write_file("base.json",
                     "{" BASE ", \"node_name\": \"n1\", \"recursors\": "
                     "[\"8.8.8.8  [::1]:54\", \"{{ GetInterfaceIP \\\"lo\\\" }}:55\"]}");
    assert_int_equal(load("-config-file @/base.json", &config, &err), 0);
    assert_int_equal(config->dns.recursor_count, 3);
    assert_string_equal(config->dns.recursors[0], "8.8.8.8");
    assert_string_equal(config->dns.recursors[1], "[::1]:54");
    assert_string_equal(config->dns.recursors[2], "127.0.0.1:55");
    config_free(config);
}

static void test_a_zero_recursor_timeout_means_the_default(void **state)
{
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    (void)write_file("base.json",
                     "{" BASE
                     ", \"node_name\": \"n1\", \"dns_config\": {\"recursor_timeout\": \"0s\"}}");
    assert_int_equal(load("-config-file @/base.json", &config, &err), 0);
    assert_int_equal(config->dns.recursor_timeout_ms, 2000);
    config_free(config);
    assert_int_equal(unlink(file_path("base.json")), 0);
}

static void test_defaults_are_consuls(void **state)
{
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    (void)write_file("base.json", "{" BASE ", \"node_name\": \"n1\"}");
    assert_int_equal(load("-config-file @/base.json", &config, &err), 0);
    assert_string_equal(config->datacenter, "dc1");
    assert_string_equal(config->client_addr, "127.0.0.1");
    assert_string_equal(config->advertise_addr, "127.0.0.1");
    assert_int_equal(config->http_port, 8500);
    assert_int_equal(config->dns_port, 8600);
    assert_int_equal(config->server_port, 8300);
    assert_int_equal(config->serf_lan_port, 8301);
    assert_int_equal(config->reloadable.log_level, LOG_INFO);
    assert_int_equal(config->raft_multiplier, 1);
    assert_int_equal(config->rpc_hold_timeout_ms, 7000);
    assert_int_equal(config->session_ttl_min_ns, 10000000000);
    assert_int_equal(config->reloadable.kv_value_bytes_max, 512 * 1024);
    assert_int_equal(config->reloadable.http_conns_per_client_max, 200);
    assert_int_equal(config->reloadable.check_update_interval_ms, 300000);
    assert_int_equal(config->retry_interval_ms, 30000);
    assert_int_equal(config->retry_max, 0);
    assert_string_equal(config->serf_lan, "127.0.0.1");
    assert_int_equal(config->gossip_lan.suspicion_mult, 4);
    assert_int_equal(config->reconnect_timeout_s, 72 * 3600);
    assert_true(config->encrypt_verify_incoming);
    assert_true(config->encrypt_verify_outgoing);
    assert_false(config->bootstrap);
    assert_false(config->leave_on_terminate);
    assert_true(config->skip_leave_on_interrupt);
    assert_string_equal(config->dns.domain, "consul");
    assert_int_equal(config->dns.udp_answer_limit, 3);
    assert_int_equal(config->dns.soa.refresh_s, 3600);
    assert_int_equal(config->dns.recursor_timeout_ms, 2000);
    assert_true(config->dns.node_meta_txt);
    assert_int_equal(json_array_size(config->services), 0);
    config_free(config);
    assert_int_equal(unlink(file_path("base.json")), 0);
}

static void test_rates_are_unlimited_by_default(void **state)
{
    static const struct {
        const char *limits;
        bool ok, rpc, read, write, enforced;
        uint32_t rpc_burst, read_burst;
    } rows[] = {
        {"{}", true, false, false, false, false, 1000, 1},
        {"{\"rpc_rate\": -1, \"rpc_max_burst\": -1}", true, false, false, false, false, 0, 1},
        {"{\"rpc_rate\": 100.5, \"rpc_max_burst\": 50}", true, true, false, false, false, 50, 1},
        {"{\"request_limits\": {\"read_rate\": 5, \"write_rate\": 5}}", true, false, false, false,
         false, 1000, 1},
        {"{\"request_limits\": {\"mode\": \"permissive\", \"read_rate\": 500}}", true, false, true,
         false, false, 1000, 5000},
        {"{\"request_limits\": {\"mode\": \"enforcing\", \"read_rate\": 0.01, \"write_rate\": -1}}",
         true, false, true, false, true, 1000, 1},
        {"{\"request_limits\": {\"mode\": \"enforcing\", \"write_rate\": 1e300}}", true, false,
         false, false, true, 1000, 1},
        {"{\"request_limits\": {\"mode\": \"strict\"}}", .ok = false},
        {"{\"request_limits\": {\"read\": 5}}", .ok = false},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        struct config *config = NULL;
        struct errmsg err;
        char text[512];

        (void)snprintf(text, sizeof(text), "{" BASE ", \"node_name\": \"n1\", \"limits\": %s}",
                       rows[i].limits);
        (void)write_file("rates.json", text);
        if ((load("-config-file @/rates.json", &config, &err) == 0) != rows[i].ok) {
            fail_msg("%s: %s", rows[i].limits, err.text);
        }
        if (rows[i].ok) {
            assert_int_equal(config->reloadable.rpc_rate.limited, rows[i].rpc);
            assert_int_equal(config->reloadable.rpc_rate.burst, rows[i].rpc_burst);
            assert_int_equal(config->reloadable.read_rate.limited, rows[i].read);
            assert_int_equal(config->reloadable.read_rate.burst, rows[i].read_burst);
            assert_int_equal(config->reloadable.write_rate.limited, rows[i].write);
            assert_int_equal(config->reloadable.request_limits_enforced, rows[i].enforced);
            config_free(config);
        }
    }
}

static void test_a_ports_verify_incoming_overrides_the_general_one(void **state)
{
    static const struct {
        const char *settings;
        bool https, rpc, outgoing;
    } cases[] = {
        {"verify_incoming = true, verify_incoming_https = false", false, true, true},
        {"verify_incoming = true, tls { https { verify_incoming = false } }", false, true, true},
        {"verify_incoming_https = true, tls { https { verify_incoming = false } }", false, false,
         false},
        {"verify_incoming_rpc = true, tls { defaults { verify_incoming = false } }", false, true,
         true},
        /* Either spelling turns on TLS for outgoing connections. */
        {"verify_incoming = true, verify_incoming_rpc = false", true, false, true},
    };

    (void)state;
    (void)write_file("tls.json",
                     "{" BASE ", \"ca_file\": \"a\", \"cert_file\": \"b\", \"key_file\": \"c\"}");
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct config *config = NULL;
        struct errmsg err;

        print_message("%s\n", cases[i].settings);
        (void)write_file("verify.hcl", cases[i].settings);
        assert_int_equal(load("-config-file @/tls.json -config-file @/verify.hcl", &config, &err),
                         0);
        assert_int_equal(config->tls_https.verify_incoming, cases[i].https);
        assert_int_equal(config->tls_rpc.verify_incoming, cases[i].rpc);
        assert_int_equal(config->tls_rpc.verify_outgoing, cases[i].outgoing);
        config_free(config);
    }
}

static void test_dev_is_one_server_on_the_loopback(void **state)
{
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    assert_int_equal(load("-dev -http-port 18500", &config, &err), 0);
    assert_true(config->server);
    assert_true(config->bootstrap);
    assert_null(config->data_dir);
    assert_string_equal(config->bind_addr, "127.0.0.1");
    assert_int_equal(config->http_port, 18500);
    assert_int_equal(config->reloadable.log_level, LOG_DEBUG);
    config_free(config);
}

static void test_later_sources_win_and_lists_are_joined(void **state)
{
    struct arguments arguments = {0};
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    assert_int_equal(mkdir(file_path("d"), 0700), 0);
    (void)write_file("d/b.json", "{\"datacenter\": \"b\", \"retry_join\": [\"b\"],"
                                 " \"node_meta\": {\"x\": \"b\", \"y\": \"b\"},"
                                 " \"service\": {\"Name\": \"s2\", \"EnableTagOverride\": true}}");
    (void)write_file("d/a.json", "{" BASE ", \"datacenter\": \"a\", \"retry_join\": [\"a\"],"
                                 " \"node_meta\": {\"x\": \"a\", \"z\": \"a\"},"
                                 " \"log_level\": \"warn\", \"services\": [{\"name\": \"s1\"}]}");
    (void)write_file("d/ignored.txt", "not JSON");
    assert_int_equal(load_into(&arguments,
                               "-retry-join f1 -log-level=trace -config-dir @/d -retry-join f2 "
                               "-node-meta z:flag",
                               &config, &err),
                     0);
    assert_string_equal(config->datacenter, "b");
    assert_int_equal(config->reloadable.log_level, LOG_TRACE); /* Flags override files. */
    assert_int_equal(config->retry_join_count, 4);
    assert_string_equal(config->retry_join[0], "f1"); /* List items from flags come first. */
    assert_string_equal(config->retry_join[1], "f2");
    assert_string_equal(config->retry_join[2], "a");
    assert_string_equal(config->retry_join[3], "b");
    assert_string_equal(json_string_value(json_object_get(config->node_meta, "x")), "b");
    assert_string_equal(json_string_value(json_object_get(config->node_meta, "y")), "b");
    assert_string_equal(json_string_value(json_object_get(config->node_meta, "z")), "flag");
    assert_int_equal(json_array_size(config->services), 2);
    const json_t *service = json_array_get(config->services, 1);
    assert_string_equal(json_string_value(json_object_get(service, "name")), "s2");
    assert_true(json_is_true(json_object_get(service, "enable_tag_override")));

    /* With -config-format, file name extensions are ignored. */
    struct config *formatted = NULL;
    assert_int_not_equal(load("-config-format json -config-dir @/d", &formatted, &err), 0);
    assert_non_null(strstr(err.text, "d/ignored.txt"));
    (void)write_file("d/ignored.txt", "{\"datacenter\": \"i\"}");
    (void)write_file("d/c.hcl", "{\"node_name\": \"h\"}");
    assert_int_equal(load("-config-format json -config-dir @/d", &formatted, &err), 0);
    assert_string_equal(formatted->datacenter, "i");
    assert_string_equal(formatted->node_name, "h");
    config_free(formatted);

    (void)write_file("d/c.hcl", "datacenter = \"d\"\nports {\n  http = \n}\n");
    struct config *refused = NULL;
    assert_int_not_equal(config_reload(config, &refused, &err), 0);
    assert_non_null(strstr(err.text, "d/c.hcl:4:1: "));
    assert_int_equal(unlink(file_path("d/c.hcl")), 0);

    (void)write_file("d/b.json", "{\"log_level\": \"warn\"}");
    struct config *again = NULL;
    assert_int_equal(config_reload(config, &again, &err), 0);
    assert_int_equal(json_array_size(again->services), 1);
    config_free(again);
    config_free(config);
}

static void assert_node_name(const char *expected)
{
    struct config *config = NULL;
    struct errmsg err;

    assert_int_equal(load("-config-file @/n.json -data-dir @/node", &config, &err), 0);
    assert_string_equal(config->node_name, expected);
    config_free(config);
}

static void test_a_node_name_is_trimmed_unless_that_renames_the_node(void **state)
{
    (void)state;
    (void)write_file("n.json", "{" BASE ", \"node_name\": \"db-1 \"}");
    assert_node_name("db-1");
    assert_int_equal(mkdir(file_path("node"), 0700), 0);
    assert_int_equal(mkdir(file_path("node/serf"), 0700), 0);
    assert_node_name("db-1");
    /* The directory of an earlier version, and that of Consul. */
    (void)write_file("node/node-id", "5f1d3c7e-0000-4000-8000-00000000000f");
    assert_node_name("db-1 ");
    (void)write_file("node/serf/local.snapshot", "alive: db-1 10.0.0.1:8301\nevent-clock: 1\n");
    assert_node_name("db-1 ");
    (void)write_file("node/serf/local.snapshot", "alive: db-1 10.0.0.1:8301\nclock: 1\n");
    assert_node_name("db-1");
    /* The saved name decides. */
    (void)write_file("node/node-name", "db-1 ");
    assert_node_name("db-1 ");
    assert_int_equal(unlink(file_path("node/serf/local.snapshot")), 0);
    (void)write_file("node/node-name", "db-1");
    assert_node_name("db-1");
    assert_int_equal(unlink(file_path("n.json")), 0);
}

/* This typical Patroni service definition spells its keys in different styles, as real deployments
 * do. Loading must convert all keys to snake case. */
static void test_service_definition_keys_are_normalised(void **state)
{
    struct config *config = NULL;
    struct errmsg err;

    (void)state;
    (void)write_file(
        "s.json",
        "{" BASE ", \"services\": [{\"Name\": \"db-replica\", \"Port\": 6432, \"Checks\": "
        "[{\"HTTP\": \"http://0.0.0.0:8009/replica\", \"Interval\": \"2s\", "
        "\"DeregisterCriticalServiceAfter\": \"1h\"}], \"weights\": {\"Passing\": 2}}]}");
    assert_int_equal(load("-config-file @/s.json", &config, &err), 0);
    const json_t *service = json_array_get(config->services, 0);
    assert_int_equal(json_integer_value(json_object_get(service, "port")), 6432);
    const json_t *check = json_array_get(json_object_get(service, "checks"), 0);
    assert_string_equal(json_string_value(json_object_get(check, "http")),
                        "http://0.0.0.0:8009/replica");
    assert_string_equal(
        json_string_value(json_object_get(check, "deregister_critical_service_after")), "1h");
    const json_t *weights = json_object_get(service, "weights");
    assert_int_equal(json_integer_value(json_object_get(weights, "passing")), 2);
    config_free(config);
    assert_int_equal(unlink(file_path("s.json")), 0);
}

/* Configuration files as operators write them for three generations of Consul. */
static const char *const real_files[] = {
    /* A Consul 1.8 server. */
    "{\"server\": true, \"bootstrap_expect\": 5, \"datacenter\": \"east-us-2\", \"data_dir\": "
    "\"/var/lib/consul\", \"log_level\": \"INFO\", \"enable_syslog\": true, \"bind_addr\": "
    "\"127.0.0.1\", \"client_addr\": \"127.0.0.1\", \"disable_remote_exec\": true, "
    "\"disable_update_check\": true, \"leave_on_terminate\": false, \"rejoin_after_leave\": true, "
    "\"retry_join\": [\"10.0.0.1\", \"10.0.0.2\"], \"ui\": true, \"ports\": {\"http\": 8500, "
    "\"dns\": 8600, \"https\": -1}, \"performance\": {\"raft_multiplier\": 1}, \"dns_config\": "
    "{\"allow_stale\": true, \"max_stale\": \"87600h\", \"node_ttl\": \"30s\", \"service_ttl\": "
    "{\"*\": \"10s\"}, \"enable_truncate\": true, \"only_passing\": true}, \"telemetry\": "
    "{\"statsite_address\": \"127.0.0.1:8125\", \"disable_hostname\": true, "
    "\"prometheus_retention_time\": \"60s\"}, \"autopilot\": {\"cleanup_dead_servers\": true}, "
    "\"recursors\": [\"8.8.8.8\"], \"acl\": {\"enabled\": false, \"default_policy\": \"allow\"}, "
    "\"verify_incoming\": false, \"connect\": {\"enabled\": true}, \"raft_protocol\": 3}",
    /* A Consul 1.14 server. */
    "{\"server\": true, \"bootstrap_expect\": 3, \"data_dir\": \"/opt/consul\", \"bind_addr\": "
    "\"127.0.0.1\", \"auto_reload_config\": true, \"ui_config\": {\"enabled\": true, "
    "\"metrics_provider\": \"prometheus\"}, \"ports\": {\"grpc\": 8502, \"grpc_tls\": 8503, "
    "\"https\": -1}, \"peering\": {\"enabled\": true}, \"rpc\": {\"enable_streaming\": true}, "
    "\"use_streaming_backend\": true, \"tls\": {\"defaults\": {\"verify_incoming\": false, "
    "\"verify_outgoing\": false, \"ca_file\": \"/etc/ca.pem\"}}, \"limits\": "
    "{\"http_max_conns_per_client\": 400, \"rpc_rate\": 1000.5, \"rpc_client_timeout\": \"60s\"}, "
    "\"license_path\": \"\"}",
    /* A Consul 1.22 server. */
    "{\"server\": true, \"bootstrap_expect\": 5, \"data_dir\": \"/opt/consul\", \"bind_addr\": "
    "\"127.0.0.1\", \"raft_logstore\": {\"backend\": \"wal\", \"wal\": {\"segment_size_mb\": 64}, "
    "\"verification\": {\"enabled\": true, \"interval\": \"60s\"}}, \"limits\": "
    "{\"request_limits\": {\"mode\": \"permissive\", \"read_rate\": 500, \"write_rate\": 200}}, "
    "\"locality\": {\"region\": \"r\", \"zone\": \"z\"}, \"log_sublevels\": {\"agent.server\": "
    "\"warn\"}, \"experiments\": [\"v2dns\"], \"reporting\": {\"license\": {\"enabled\": false}}, "
    "\"server_rejoin_age_max\": \"168h\", \"http_config\": {\"max_header_bytes\": 8192, "
    "\"response_headers\": {\"Access-Control-Allow-Origin\": \"*\"}}, \"raft_prevote_disabled\": "
    "false, \"default_intention_policy\": \"allow\"}",
    /* The keys that Consul has added up to 2.0. */
    "{\"server\": true, \"data_dir\": \"/opt/consul\", \"bind_addr\": \"127.0.0.1\", "
    "\"telemetry\": {\"certificate\": {\"enabled\": true}}, \"performance\": "
    "{\"enable_xds_load_balancing\": false}, \"federation_state_anti_entropy_sync_interval\": "
    "\"5s\"}",
    /* Client agents. */
    "{\"server\": false, \"datacenter\": \"east-us-2\", \"data_dir\": \"/var/lib/consul\", "
    "\"node_name\": \"patroni-01\", \"bind_addr\": \"127.0.0.1\", \"client_addr\": \"127.0.0.1\", "
    "\"retry_join\": [\"10.0.0.1\", \"consul.internal\"], \"retry_interval\": \"30s\", "
    "\"enable_local_script_checks\": true, \"leave_on_terminate\": false, "
    "\"skip_leave_on_interrupt\": true, \"ports\": {\"dns\": 8600, \"http\": 8500, \"server\": "
    "-1}, "
    "\"verify_server_hostname\": false, \"performance\": {\"raft_multiplier\": 1}, \"services\": "
    "[{\"name\": \"db-replica\", \"port\": 6432, \"checks\": [{\"http\": "
    "\"http://0.0.0.0:8009/replica\", \"interval\": \"2s\"}]}]}",
    "{\"data_dir\": \"/opt/consul\", \"bind_addr\": \"127.0.0.1\", \"retry_join\": [\"10.0.0.1\"], "
    "\"use_streaming_backend\": true, \"ports\": {\"grpc\": 8502}, \"acl\": {\"enabled\": true, "
    "\"default_policy\": \"deny\", \"tokens\": {\"agent\": \"t\"}}}",
};

static void test_real_files_of_three_generations_start_an_agent(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(real_files) / sizeof(real_files[0]); i++) {
        struct config *config = NULL;
        struct errmsg err;

        (void)write_file("real.json", real_files[i]);
        if (load("-config-file @/real.json", &config, &err) != 0) {
            fail_msg("file %zu: %s", i, err.text);
        }
        config_free(config);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_config_files_are_accepted_or_refused_with_a_reason),
        cmocka_unit_test(test_flags_follow_go_syntax),
        cmocka_unit_test(test_defaults_are_consuls),
        cmocka_unit_test(test_a_ports_verify_incoming_overrides_the_general_one),
        cmocka_unit_test(test_a_recursors_entry_may_list_several_addresses),
        cmocka_unit_test(test_a_zero_recursor_timeout_means_the_default),
        cmocka_unit_test(test_rates_are_unlimited_by_default),
        cmocka_unit_test(test_dev_is_one_server_on_the_loopback),
        cmocka_unit_test(test_later_sources_win_and_lists_are_joined),
        cmocka_unit_test(test_a_node_name_is_trimmed_unless_that_renames_the_node),
        cmocka_unit_test(test_service_definition_keys_are_normalised),
        cmocka_unit_test(test_real_files_of_three_generations_start_an_agent),
    };
    return RUN_TESTS(argc, argv, tests, make_directory, remove_directory);
}
