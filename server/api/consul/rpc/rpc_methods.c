/* Defines the table of Consul RPC methods and builds the HTTP request for a call. */

#include <inttypes.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/api/consul/rpc/rpc.h"
#include "server/api/consul/rpc/rpc_internal.h"
#include "server/base/pack.h"
#include "server/state/json/record_pack.h"

/* clang-format off */
#define READ(target, name) .request = "GET /v1/" target, .member = (name)
#define PUT(target, from) .request = "PUT /v1/" target, .body = (from)
#define DELETE(target) .request = "DELETE /v1/" target
#define KV_PUT(more) PUT("kv/{DirEnt.Key}?flags={#DirEnt.Flags}" more, "DirEnt.Value"), .flags = RPC_RAW
#define TOKENS(more) READ("acl/tokens?policy={Policy}&role={Role}&authmethod={AuthMethod}&servicename={ServiceName}" more, "Tokens")
#define DONE .response = "{}"
/* Maps an RPC method to a read whose result is always empty. The read supports blocking queries, so
 * that agents that watch it do not poll in a tight loop. */
#define NOTHING(name) READ("internal/nothing", name)
#define EXECUTE(more) READ("query/{QueryIDOrName}/execute?limit={#Limit}&agent={Agent.Node}&source-ip={Source.Ip}" more, NULL)
#define EXECUTE_REMOTE(more) .request = "POST /v1/internal/query/remote?limit={#Limit}" more, .body = "Query"
#define KEYRING(verb) .request = verb " /v1/operator/keyring?relay-factor={#RelayFactor}&local-only={!LocalOnly}&forwarded={!Forwarded}", .flags = RPC_LOCAL
/* Only this option tells an agent's sync with the catalog from its clients' reads. The sync must get
 * the tags that the agent has registered. It would repeat the registration otherwise, or with
 * EnableTagOverride adopt the reduced tags. */
#define SYNC(target, name) "#MaxStaleDuration=2000000000", READ(target "?stored-tags", name)
#define NO_CONNECT .error = "Connect must be enabled in order to use this endpoint"
#define MISSING(what) .error = what ": not supported by Proconsul, see docs/reference/compatibility.md"

static const struct rpc_method methods[] = {
    {"KVS.Get", READ("kv/{Key}", "Entries")},
    {"KVS.List", READ("kv/{Key}?recurse", "Entries")},
    {"KVS.ListKeys", READ("kv/{Prefix}?keys&separator={Seperator}", "Keys")},
    {"KVS.Apply", "Op=delete-tree", DELETE("kv/{DirEnt.Key}?recurse"), .response = "false"},
    {"KVS.Apply", "DirEnt.Key=", .error = "Must provide key"},
    {"KVS.Apply", "Op=set", KV_PUT(""), .response = "false"},
    {"KVS.Apply", "Op=cas", KV_PUT("&cas={#DirEnt.ModifyIndex}")},
    {"KVS.Apply", "Op=lock", KV_PUT("&acquire={DirEnt.Session}")},
    {"KVS.Apply", "Op=unlock", KV_PUT("&release={DirEnt.Session}")},
    {"KVS.Apply", "Op=delete", DELETE("kv/{DirEnt.Key}"), .response = "false"},
    {"KVS.Apply", "Op=delete-cas", DELETE("kv/{DirEnt.Key}?cas={#DirEnt.ModifyIndex}")},
    {"KVS.Apply", .error = "Invalid KVS operation '{Op}'"},
    {"Txn.Apply", PUT("txn", "Ops"), .flags = RPC_TXN},
    {"Txn.Read", PUT("txn", "Ops"), .flags = RPC_TXN},

    {"Session.Renew", "SessionID", PUT("session/renew/{SessionID}", NULL), .member = "Sessions"},
    {"Session.Renew", PUT("session/renew/{Session}", NULL), .member = "Sessions"},
    {"Session.Apply", "Op=create", PUT("session/create", "Session"), .flags = RPC_ID},
    {"Session.Apply", "Op=destroy", PUT("session/destroy/{Session.ID}", NULL), .response = "\"\""},
    {"Session.Apply", .error = "Invalid session operation \"{Op}\""},
    {"Session.Get", "SessionID", READ("session/info/{SessionID}", "Sessions")},
    {"Session.Get", READ("session/info/{Session}", "Sessions")},
    {"Session.List", READ("session/list", "Sessions")},
    {"Session.NodeSessions", READ("session/node/{Node}", "Sessions")},

    {"Health.ServiceNodes", "Connect", READ("health/connect/{ServiceName}", "Nodes")},
    {"Health.ServiceNodes", "Ingress", READ("health/ingress/{ServiceName}", "Nodes")},
    {"Health.ServiceNodes", READ("health/service/{ServiceName}?health-filter={#HealthFilterType}", "Nodes")},
    {"Health.NodeChecks", SYNC("health/node/{Node}", "HealthChecks")},
    {"Health.NodeChecks", READ("health/node/{Node}", "HealthChecks")},
    {"Health.ServiceChecks", READ("health/checks/{ServiceName}", "HealthChecks")},
    {"Health.ChecksInState", READ("health/state/{State}", "HealthChecks")},
    {"Catalog.Register", PUT("catalog/register", ""), DONE},
    {"Catalog.Deregister", PUT("catalog/deregister", ""), DONE},
    {"Catalog.NodeServiceList", SYNC("catalog/node-services/{Node}", "NodeServices")},
    {"Catalog.NodeServiceList", READ("catalog/node-services/{Node}", "NodeServices")},
    {"Catalog.NodeServices", SYNC("catalog/node/{Node}", "NodeServices")},
    {"Catalog.NodeServices", READ("catalog/node/{Node}", "NodeServices")},
    {"Catalog.ListNodes", READ("catalog/nodes", "Nodes"), .flags = RPC_LIST},
    {"Catalog.ListServices", READ("catalog/services", "Services")},
    {"Catalog.ListDatacenters", READ("catalog/datacenters", NULL), .flags = RPC_LOCAL},
    {"Catalog.ServiceNodes", "Connect", READ("catalog/connect/{ServiceName}", "ServiceNodes")},
    {"Catalog.ServiceNodes", "ServiceAddress", READ("internal/dump/address/{ServiceAddress}", "ServiceNodes")},
    {"Catalog.ServiceNodes", READ("catalog/service/{ServiceName}", "ServiceNodes")},
    {"Internal.NodeDump", READ("internal/dump/nodes/", "Dump")},
    {"Internal.NodeInfo", READ("internal/dump/nodes/{Node}", "Dump")},
    {"Internal.ServiceDump", READ("internal/dump/services", "Nodes")},
    {"Internal.CatalogOverview", READ("internal/ui/catalog-overview", NULL)},
    {"Internal.EventFire", PUT("event/fire/{Name}", "Payload"), .response = "{\"KnownLeader\":true}", .flags = RPC_RAW},
    {"Internal.KeyringOperation", "Operation=list", KEYRING("GET"), .member = "Responses"},
    {"Internal.KeyringOperation", "Operation=install", KEYRING("POST"), .body = "", DONE},
    {"Internal.KeyringOperation", "Operation=use", KEYRING("PUT"), .body = "", DONE},
    {"Internal.KeyringOperation", "Operation=remove", KEYRING("DELETE"), .body = "", DONE},
    {"Internal.KeyringOperation", .error = "Invalid keyring operation \"{Operation}\"", .flags = RPC_LOCAL},
    {"Coordinate.Update", PUT("coordinate/update", ""), DONE},
    {"Coordinate.ListNodes", READ("coordinate/nodes", "Coordinates")},
    {"Coordinate.Node", READ("coordinate/node/{Node}", "Coordinates")},
    {"Coordinate.ListDatacenters", READ("coordinate/datacenters", NULL), .flags = RPC_LOCAL},

    {"PreparedQuery.Apply", "Op=create", .request = "POST /v1/query", .body = "Query", .flags = RPC_ID},
    {"PreparedQuery.Apply", "Op=update", PUT("query/{Query.ID}", "Query"), .flags = RPC_ID},
    {"PreparedQuery.Apply", "Op=delete", DELETE("query/{Query.ID}"), .flags = RPC_ID},
    {"PreparedQuery.Apply", .error = "Unknown prepared query operation: {Op}"},
    {"PreparedQuery.List", READ("query", "Queries")},
    {"PreparedQuery.Get", READ("query/{QueryID}", "Queries")},
    {"PreparedQuery.Explain", READ("query/{QueryIDOrName}/explain", NULL)},
    {"PreparedQuery.Execute", "Connect", EXECUTE("&connect=true")},
    {"PreparedQuery.Execute", EXECUTE("")},
    {"PreparedQuery.ExecuteRemote", "Connect", EXECUTE_REMOTE("&connect=true")},
    {"PreparedQuery.ExecuteRemote", EXECUTE_REMOTE("")},

    {"Status.Ping", READ("status/leader", NULL), DONE, .flags = RPC_LOCAL},
    {"Status.Leader", READ("status/leader", NULL), .flags = RPC_LOCAL},
    {"Status.Peers", READ("status/peers", NULL), .flags = RPC_LOCAL | RPC_LIST},
    {"Operator.RaftGetConfiguration", READ("operator/raft/configuration", NULL)},
    {"Operator.RaftRemovePeerByID", DELETE("operator/raft/peer?id={ID}"), DONE},
    {"Operator.RaftRemovePeerByAddress", DELETE("operator/raft/peer?address={Address}"), DONE},
    {"Operator.AutopilotGetConfiguration", READ("operator/autopilot/configuration", NULL)},
    {"Operator.AutopilotSetConfiguration", "CAS", PUT("operator/autopilot/configuration?cas={#Config.ModifyIndex}", "Config")},
    {"Operator.AutopilotSetConfiguration", PUT("operator/autopilot/configuration", "Config")},
    {"Operator.ServerHealth", READ("operator/autopilot/health", NULL)},
    {"Operator.AutopilotState", READ("operator/autopilot/state", NULL)},
    {"Operator.Usage", READ("operator/usage", NULL)},

    {"ACL.TokenRead", "Expanded", READ("acl/token/{TokenID}?expanded", NULL), .flags = RPC_OPTIONAL},
    {"ACL.TokenRead", "TokenIDType=accessor", READ("acl/token/{TokenID}", "Token"), .flags = RPC_OPTIONAL | RPC_SOURCE},
    {"ACL.TokenRead", READ("acl/token/self?token={TokenID}", "Token"), .flags = RPC_OPTIONAL | RPC_SOURCE},
    {"ACL.PolicyResolve", READ("internal/acl/policies/{,PolicyIDs}", "Policies")},
    {"ACL.RoleResolve", READ("internal/acl/roles/{,RoleIDs}", "Roles")},
    {"ACL.BootstrapTokens", PUT("acl/bootstrap", "")},
    {"ACL.TokenBatchRead", .request = "POST /v1/internal/acl/token-batch", .body = "", .member = "Tokens"},
    {"ACL.PolicyBatchRead", .request = "POST /v1/internal/acl/policy-batch", .body = "", .member = "Policies"},
    {"ACL.TokenList", "IncludeLocal", TOKENS("")},
    {"ACL.TokenList", "IncludeGlobal", TOKENS("&global")},
    {"ACL.TokenList", TOKENS("")},
    {"ACL.TokenSet", "Create", PUT("acl/token", "ACLToken")},
    {"ACL.TokenSet", PUT("acl/token/{ACLToken.AccessorID}", "ACLToken")},
    {"ACL.TokenClone", PUT("acl/token/{ACLToken.AccessorID}/clone", "ACLToken")},
    {"ACL.TokenDelete", DELETE("acl/token/{TokenID}"), .response = "\"\""},
    {"ACL.PolicyList", READ("acl/policies", "Policies")},
    {"ACL.PolicyRead", "PolicyID", READ("acl/policy/{PolicyID}", "Policy"), .flags = RPC_OPTIONAL},
    {"ACL.PolicyRead", READ("acl/policy/name/{PolicyName}", "Policy"), .flags = RPC_OPTIONAL},
    {"ACL.PolicySet", PUT("acl/policy/{Policy.ID}", "Policy")},
    {"ACL.PolicyDelete", DELETE("acl/policy/{PolicyID}"), .response = "\"\""},
    {"ACL.RoleList", READ("acl/roles?policy={Policy}", "Roles")},
    {"ACL.RoleRead", "RoleID", READ("acl/role/{RoleID}", "Role")},
    {"ACL.RoleRead", READ("acl/role/name/{RoleName}", "Role")},
    {"ACL.RoleSet", PUT("acl/role/{Role.ID}", "Role")},
    {"ACL.RoleDelete", DELETE("acl/role/{RoleID}"), .response = "\"\""},
    {"ACL.ReplicationStatus", READ("acl/replication", NULL)},

    {"AutoEncrypt.Sign", PUT("internal/ca/sign/", "CSR"), .flags = RPC_RAW | RPC_LOCAL | RPC_ANONYMOUS},
    {"ConnectCA.Sign", PUT("internal/ca/sign/leaf", "CSR"), .flags = RPC_RAW | RPC_LOCAL},
    {"ConnectCA.Roots", READ("internal/ca/roots", NULL)},

    /* The remaining rows cover features that Proconsul deliberately omits. */
    {"ACL.AuthMethodList", READ("acl/auth-methods", "AuthMethods")},
    {"ACL.AuthMethodRead", READ("acl/auth-method/{AuthMethodName}", "AuthMethod")},
    {"ACL.BindingRuleList", READ("acl/binding-rules", "BindingRules"), .flags = RPC_LIST},
    {"ACL.BindingRuleRead", READ("acl/binding-rule/{BindingRuleID}", "BindingRule")},
    {"ACL.Login", .request = "POST /v1/acl/login", .body = "Auth"},
    /* This method belongs to Consul's legacy ACL system. Consul agents call it until they see that
     * all servers have ACLs enabled. */
    {"ACL.GetPolicy", .error = "ACL not found"},
    /* All other ACL methods go to /v1/acl/list, which responds that legacy ACLs are not
     * supported. */
    {"ACL.", READ("acl/list", NULL)},
    {"ConnectCA.", NO_CONNECT},
    {"DiscoveryChain.", NO_CONNECT},
    {"Intention.List", NOTHING("Intentions"), .flags = RPC_LIST},
    {"Intention.Match", NOTHING("Matches"), .flags = RPC_MATCHES},
    {"Intention.Check", NOTHING(NULL), .response = "{\"Allowed\":true}"},
    {"Intention.", MISSING("Connect")},
    {"Catalog.GatewayServices", NOTHING("Services")},
    {"Internal.GatewayServiceDump", NOTHING("Dump")},
    {"Internal.ServiceTopology", NOTHING("ServiceTopology"), DONE},
    {"Catalog.ServiceList", MISSING("Connect")},
    /* The Consul servers of secondary datacenters replicate the configuration entries with this. */
    {"ConfigEntry.ListAll", NOTHING(NULL), .flags = RPC_NO_ENTRIES},
    {"ConfigEntry.", MISSING("Connect"), .flags = RPC_LOCAL},
    {"FederationState.", MISSING("Federation through mesh gateways")},
};
/* clang-format on */

enum { RPC_PATH_BYTES = 32, RPC_NAME_SHOWN_BYTES = 100 };

/* Copies `text` up to the character `end` into `path`. Returns a pointer to that character, or to
 * the end of the text. */
static const char *path_take(const char *text, char end, char path[RPC_PATH_BYTES])
{
    const char *rest = strchrnul(text, end);

    (void)slice_copy_text(slice_from(text, (size_t)(rest - text)), path,
                          RPC_PATH_BYTES); /* All paths in the table fit. */
    return rest;
}

static bool holds(const char *when, const struct rpc_body *call)
{
    char path[RPC_PATH_BYTES] = "";
    const char *rest = path_take(when, '=', path);

    if (path[0] == '#') {
        return rpc_number(call, path + 1) == strtoull(rest + 1, NULL, 10);
    }
    const struct slice text = rpc_text(call, path);

    return *rest == '=' ? slice_equal(text, slice_from_text(rest + 1))
                        : text.size > 0 || rpc_number(call, path) != 0;
}

uint64_t rpc_method_bytes_max(struct slice name, uint64_t value_bytes_max)
{
    for (size_t i = 0; i < ARRAY_COUNT(methods); i++) {
        if (methods[i].body != NULL && slice_equal(name, slice_from_text(methods[i].name))) {
            const bool values =
                slice_equal(name, SLICE_LITERAL("KVS.Apply")) || (methods[i].flags & RPC_TXN) != 0;

            return RPC_ARGUMENTS_BYTES_MAX + (values ? value_bytes_max : RPC_RECORD_BYTES_MAX);
        }
    }
    return RPC_ARGUMENTS_BYTES_MAX;
}

const struct rpc_method *rpc_method_find(struct slice name, const struct rpc_body *call,
                                         struct buffer *error)
{
    bool service = false;

    for (const struct rpc_method *row = methods; row < methods + ARRAY_COUNT(methods); row++) {
        const size_t dot = strcspn(row->name, ".");

        if (slice_starts_with(name, slice_from(row->name, dot + 1))) {
            service = true;
            if ((row->name[dot + 1] == '\0' || slice_equal(name, slice_from_text(row->name))) &&
                (row->when == NULL || holds(row->when, call))) {
                return row;
            }
        }
    }
    buffer_printf(error, "rpc: can't find %s %.*s", service ? "method" : "service",
                  name.size < RPC_NAME_SHOWN_BYTES ? (int)name.size : RPC_NAME_SHOWN_BYTES,
                  name.data);
    return NULL;
}

/* Appends `template` to `out`, replacing each placeholder in braces with the URL-escaped value of
 * that member of the RPC call. Returns false if a member has the wrong type. */
static bool put_template(struct buffer *out, const char *template, const struct rpc_body *call)
{
    void (*escape)(struct buffer *, struct slice) = http_path_escape;
    char path[RPC_PATH_BYTES] = "";

    for (const char *at = template; *at != '\0'; at++) {
        if (*at != '{') {
            escape = *at == '?' ? http_query_escape : escape;
            buffer_append_char(out, *at);
            continue;
        }
        at = path_take(at + 1, '}', path);
        struct reader it = reader_from(rpc_find(call, path + strspn(path, "#,!")));

        if (path[0] == '!') {
            buffer_append_char(out, rpc_number(call, path + 1) != 0 ? '1' : '0');
        } else if (path[0] == '#') {
            json_put_u64(out, pack_read_head(&it, PACK_NUMBER));
        } else {
            for (uint64_t left = path[0] == ',' ? pack_read_head(&it, PACK_LIST) : 1;
                 left > 0 && !it.failed; left--) {
                escape(out, pack_read_raw(&it));
                buffer_append_text(out, left > 1 ? "," : "");
            }
        }
        if (it.failed) {
            return false;
        }
    }
    return true;
}

static void put_param(struct buffer *out, const char *before, struct slice value)
{
    if (value.size > 0) {
        buffer_append_text(out, before);
        http_query_escape(out, value);
    }
}

/* Appends the query parameters that filter and sort a listing: node-meta, tag, filter, near and
 * peer. */
static bool put_selection(struct buffer *out, const struct rpc_body *call)
{
    struct reader it = reader_from(rpc_find(call, "NodeMetaFilters"));

    for (uint64_t left = pack_read_head(&it, PACK_MAP); left > 0 && !it.failed; left--) {
        buffer_append_text(out, "&node-meta=");
        http_query_escape(out, pack_read_raw(&it));
        put_param(out, ":", pack_read_raw(&it));
    }
    if (!it.failed && rpc_number(call, "TagFilter") != 0) {
        put_param(out, "&tag=", rpc_text(call, "ServiceTag"));
        it = reader_from(rpc_find(call, "ServiceTags"));
        for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
            buffer_append_text(out, "&tag=");
            http_query_escape(out, pack_read_raw(&it));
        }
    }
    put_param(out, "&filter=", rpc_text(call, "Filter"));
    put_param(out, "&peer=", rpc_text(call, "PeerName"));
    put_param(out, "&sameness-group=", rpc_text(call, "SamenessGroup"));
    put_param(out, "&near=", rpc_text(call, "Source.Node"));
    return !it.failed;
}

bool rpc_put_head(struct buffer *out, const char *request, const struct rpc_body *call)
{
    const uint64_t index = rpc_number(call, "MinQueryIndex");
    bool ok = put_template(out, request, call);

    buffer_append_text(out, strchr(request, '?') == NULL ? "?" : "");
    put_param(out, "&token=", rpc_text(call, "Token"));
    put_param(out, "&dc=", rpc_text(call, "Datacenter"));
    buffer_append_text(out, rpc_number(call, "RequireConsistent") != 0 ? "&consistent"
                            : rpc_number(call, "AllowStale") != 0      ? "&stale"
                                                                       : "");
    if (index > 0) {
        buffer_printf(out, "&index=%" PRIu64 "&wait=%" PRId64 "ns", index,
                      (int64_t)rpc_number(call, "MaxQueryTime"));
    }
    ok = ok && (strstr(request, "/kv/") != NULL || put_selection(out, call));
    http_put_request_line_end(out, false);
    http_put_header_text(out, "Host", "rpc");
    return ok;
}

/* Converts transaction operations to JSON. RPC nests the fields of a KV operation in "DirEnt",
 * whereas HTTP puts them next to the verb. */
static bool put_operations(struct buffer *out, struct slice operations)
{
    struct reader it = reader_from(operations);

    json_open(out, '[');
    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        const struct slice operation = pack_read_encoded(&it);
        const struct slice entry = pack_find(operation, "KV.DirEnt");

        json_next(out);
        /* A one-byte value is MessagePack nil. The operation has no KV.DirEnt, so it is not a KV
         * operation and needs no restructuring. */
        if (entry.size == 1) {
            it.failed |= !record_to_json(out, operation);
            continue;
        }
        buffer_append_text(out, "{\"KV\":{");
        json_member_string(out, "Verb", pack_text(operation, "KV.Verb"));
        json_member_string(out, "Key", pack_text(entry, "Key"));
        json_member_string(out, "Session", pack_text(entry, "Session"));
        json_member_u64(out, "Flags", pack_number(entry, "Flags"));
        json_member_u64(out, "Index", pack_number(entry, "ModifyIndex"));
        json_member(out, "Value");
        json_put_base64(out, pack_text(entry, "Value"));
        buffer_append_text(out, "}}");
    }
    buffer_append_char(out, ']');
    return !it.failed && !out->failed;
}

void rpc_put_request(struct buffer *out, const struct rpc_method *method,
                     const struct rpc_body *call, struct buffer *error)
{
    struct buffer json = {0};
    struct slice body = method->body == NULL ? SLICE_EMPTY : rpc_find(call, method->body);

    if (method->error != NULL) {
        (void)put_template(error, method->error, call);
        return;
    }
    bool ok = rpc_put_head(out, method->request, call);

    if ((method->flags & RPC_RAW) != 0) {
        struct reader it = reader_from(body);

        body = pack_read_raw(&it);
        ok = ok && !it.failed;
    } else if (method->body != NULL) {
        ok = ok && ((method->flags & RPC_TXN) != 0 ? put_operations(&json, body)
                                                   : record_to_json(&json, body));
        body = buffer_slice(&json);
    }
    http_put_head_end_sized(out, body.size);
    buffer_append_slice(out, body);
    buffer_deinit(&json);
    buffer_append_text(error, ok ? "" : "codec.decoder: a member of the call has the wrong type");
}
