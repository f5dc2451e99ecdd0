/* Exports the state as state.bin, the main file of a snapshot archive, in a format that Consul can
 * restore. Consul does not validate the records that it restores. The export therefore uses only
 * record forms that Consul itself writes, and writes each record after the records that it refers
 * to. */

#include <inttypes.h>
#include <stdlib.h>

#include "kv/kv.h"
#include "kv/util/macros.h"
#include "server/api/consul/consul_ca.h"
#include "server/api/consul/snapshot/consul_state.h"
#include "server/base/json.h"
#include "server/base/pack.h"
#include "server/state/commands/validate.h"
#include "server/state/json/acl_json.h"
#include "server/state/json/catalog_json.h"
#include "server/state/json/query_json.h"
#include "server/state/json/record_json.h"
#include "server/state/json/record_pack.h"
#include "server/state/json/session_json.h"

/* The names under which Consul's built-in CA looks for its key in a primary and in a secondary
 * datacenter. They are the SHA-256 hashes of ",,true" and ",,false". Later releases rename them. */
#define CA_KEY_ID_PRIMARY                                                                          \
    "07:80:c8:de:f6:41:86:29:8f:9c:b8:17:d6:48:c2:d5:"                                             \
    "c5:5c:7f:0c:03:f7:cf:97:5a:a7:c1:68:aa:23:ae:81"
#define CA_KEY_ID_SECONDARY                                                                        \
    "ad:4a:c6:ab:ef:63:c9:60:1a:51:7f:19:62:e3:e9:d9:"                                             \
    "0e:76:55:10:6e:74:24:69:28:a1:6c:b8:b9:8f:fd:89"

enum { CA_LEAF_LIFETIME_S = 72 * 3600 }; /* Consul's default for leaf_cert_ttl */

struct exporter {
    struct store_txn txn;
    struct buffer json, out;
    struct snapshot_meta *meta;
};

/* Converts the JSON in exporter->json to MessagePack, appends it as a record, and clears it. */
static void put_record(struct exporter *exporter, enum consul_type type)
{
    struct store_txn *txn = &exporter->txn;

    buffer_put_u8(&exporter->out, (uint8_t)type);
    if (store_require_memory(txn, !exporter->json.failed)) {
        store_require(txn, record_from_json(&exporter->out, buffer_slice(&exporter->json)));
    }
    buffer_clear(&exporter->json);
}

/* Appends a KV entry directly as MessagePack, because JSON would alter a key that is not valid
 * UTF-8. */
static void put_key(struct buffer *out, const struct kv_entry *entry)
{
    static const char *const names[] = {"Flags", "LockIndex", "CreateIndex", "ModifyIndex"};
    const uint64_t numbers[] = {entry->flags, entry->lock_index, entry->create_index,
                                entry->modify_index};
    msgpack_packer packer = pack_into(out);
    char session[UUID_TEXT_BYTES + 1];

    uuid_format(&entry->session, session);
    buffer_put_u8(out, CONSUL_KEY);
    msgpack_pack_map(&packer, 7);
    for (size_t i = 0; i < 4; i++) {
        pack_put_text(out, names[i]);
        msgpack_pack_uint64(&packer, numbers[i]);
    }
    pack_put_text(out, "Key");
    pack_raw(&packer, entry->key);
    pack_put_text(out, "Session");
    pack_put_text(out, uuid_is_zero(&entry->session) ? "" : session);
    pack_put_text(out, "Value");
    pack_raw(&packer, entry->value.size > 0 ? entry->value : (struct slice){0});
}

/* Returns whether the node is a Proconsul server without sessions. The export omits the record of
 * such a node, because Consul has no use for it. */
static bool is_idle_server(struct store_txn *txn, struct slice node)
{
    struct catalog_service service;
    struct session_scan scan;
    struct session session;

    if (!catalog_service_find(txn, node, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID), &service)) {
        return false;
    }
    session_scan_begin_node(&scan, txn, node);
    const bool has_session = session_scan_next(&scan, &session);

    session_scan_end(&scan);
    return !has_session;
}

/* Appends a service without the fields of the service mesh, which Proconsul never validated. */
static void put_service(struct buffer *json, struct catalog_service service)
{
    json_t *extra = validate_parse_extra(service.extra);

    /* The members may be missing. */
    (void)json_object_del(extra, "Proxy");
    (void)json_object_del(extra, "Connect");
    char *text = json_dumps(extra, JSON_COMPACT);

    json->failed |= extra != NULL && text == NULL;
    service.kind = SLICE_EMPTY;
    service.extra = text == NULL ? SLICE_EMPTY : slice_from_text(text);
    catalog_json_service_exact(json, &service);
    free(text);
    json_decref(extra);
}

/* Appends a registration of a node alone, or of a node with one service or one check. */
static void put_registration(struct exporter *exporter, struct slice name,
                             const struct catalog_service *service, struct catalog_check *check)
{
    const struct slice own = service != NULL ? service->id
                             : check != NULL ? check->service_id
                                             : SLICE_EMPTY;
    struct buffer *json = &exporter->json;
    struct catalog_node node;

    if (slice_equal_nocase(own, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID)) ||
        (check != NULL && slice_equal(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) ||
        (service == NULL && check == NULL && is_idle_server(&exporter->txn, name))) {
        return;
    }
    if (!store_require(&exporter->txn, catalog_node_find(&exporter->txn, name, &node))) {
        return;
    }
    json_open(json, '{');
    json_member_string(json, "Node", node.name);
    json_member_string(json, "Address", node.address);
    json_member_string(json, "Datacenter", node.datacenter);
    json_member_map(json, "TaggedAddresses", node.tagged_addresses);
    json_member_map(json, "NodeMeta", node.meta);
    catalog_json_optional(json, &catalog_node_schema, &node);
    json_member_u64(json, "CreateIndex", node.create_index);
    json_member_u64(json, "ModifyIndex", node.modify_index);
    if (service != NULL) {
        json_member(json, "Service");
        put_service(json, *service);
    } else if (check != NULL) {
        check->node = node.name;
        json_member(json, "Check");
        catalog_json_check_stored(json, check);
    }
    buffer_append_char(json, '}');
    put_record(exporter, CONSUL_REGISTER);
}

/* Appends a check. The export normally omits the serfHealth check. If that check is critical, it is
 * exported under another ID instead. Otherwise Consul would report a dead node, such as a database
 * primary, as healthy indefinitely. */
static void put_check(struct exporter *exporter, struct catalog_check *check)
{
    if (slice_equal(check->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)) &&
        catalog_check_is_critical(check)) {
        /* The node's agent does not know this check ID, so it removes the check at its first sync
         * with the catalog. */
        check->id = SLICE_LITERAL("serfHealth-before");
    }
    put_registration(exporter, check->node, NULL, check);
}

static void put_acl(struct exporter *exporter, struct slice key, struct slice value)
{
    struct reader it = reader_from(value);
    struct acl_record record;

    if (slice_equal(key, ACL_BOOTSTRAP_KEY)) {
        buffer_printf(&exporter->json,
                      "{\"Key\":\"" CONSUL_BOOTSTRAP_INDEX "\",\"Value\":%" PRIu64 "}",
                      reader_u64(&it));
        put_record(exporter, CONSUL_INDEX);
        return;
    }
    if (!acl_decode(value, &record)) {
        /* This store entry is not a token, policy or role. It only maps a name to one of them, so
         * it is not exported. */
        return;
    }
    acl_put_record(&exporter->json, &exporter->txn, &record, ACL_VIEW_WHOLE);
    put_record(exporter, record.kind == ACL_TOKEN  ? CONSUL_TOKEN
                         : record.kind == ACL_ROLE ? CONSUL_ROLE
                                                   : CONSUL_POLICY);
}

static void put_entry(struct exporter *exporter, enum store_table table, struct slice key,
                      struct slice value)
{
    struct store_txn *txn = &exporter->txn;
    struct catalog_service service;
    struct catalog_check check;
    struct session session;
    struct kv_entry entry;
    struct query query;

    switch (table) {
    case STORE_NODE:
        put_registration(exporter, key, NULL, NULL);
        break;
    case STORE_SERVICE:
        if (store_require(txn, catalog_service_decode(value, &service))) {
            put_registration(exporter, service.node, &service, NULL);
        }
        break;
    case STORE_CHECK:
        if (store_require(txn, catalog_check_decode(value, &check))) {
            put_check(exporter, &check);
        }
        break;
    case STORE_SESSION:
        if (store_require(txn, session_decode(value, &session))) {
            session_json_put(&exporter->json, &session);
            put_record(exporter, CONSUL_SESSION);
        }
        break;
    case STORE_QUERY:
        if (store_require(txn, query_decode(value, &query))) {
            query.as_targets = false; /* Consul 1.8 knows only Failover.Datacenters. */
            query_put_json(&exporter->json, &query);
            put_record(exporter, CONSUL_QUERY);
        }
        break;
    case STORE_ACL:
        put_acl(exporter, key, value);
        break;
    default:
        if (store_require(txn, kv_entry_decode(key, value, &entry))) {
            put_key(&exporter->out, &entry);
        }
        break;
    }
}

/* Exports the entries of a table whose keys start with `prefix`. Each node is followed by its
 * services and checks. */
static void put_table(struct exporter *exporter, enum store_table table, struct slice prefix)
{
    char node[CATALOG_NAME_BYTES_MAX + 1];
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, &exporter->txn, table, prefix);
    while (store_scan_next(&scan, &key, &value)) {
        put_entry(exporter, table, key, value);
        store_require_memory(&exporter->txn, !exporter->out.failed);
        if (table == STORE_NODE && slice_copy_text(key, node, sizeof(node))) {
            put_table(exporter, STORE_SERVICE, slice_from(node, key.size + 1));
            put_table(exporter, STORE_CHECK, slice_from(node, key.size + 1));
        }
    }
    store_scan_end(&scan);
}

/* Completes the JSON object in exporter->json with its indexes, and appends it as a record. Consul
 * numbers its certificates from the index of the CA's key, so a high index repeats no number. */
static void put_ca_record(struct exporter *exporter, enum consul_type type)
{
    json_member_u64(&exporter->json, "CreateIndex", exporter->meta->index);
    json_member_u64(&exporter->json, "ModifyIndex", exporter->meta->index);
    buffer_append_char(&exporter->json, '}');
    put_record(exporter, type);
}

/* Exports the CAs of auto_encrypt as Consul's built-in CA with its default settings. Consul then
 * accepts the agents' certificates, and issues new ones that their clients trust. */
static void put_cas(struct exporter *exporter)
{
    const struct agent_cas cas = agent_cas_get(&exporter->txn);
    struct buffer *json = &exporter->json;
    struct consul_ca ca = {0};

    if (cas.domain.size == 0 || !consul_ca_read(&cas, CA_LEAF_LIFETIME_S, &ca)) {
        consul_ca_deinit(&ca);
        return;
    }
    for (size_t i = 0; i < cas.count; i++) {
        if (ca.is_root[i]) {
            consul_ca_put_root(json, &ca, i);
            put_ca_record(exporter, CONSUL_CA_ROOT);
        }
    }
    json_open(json, '{');
    json_member_string(json, "RootCert", ca.active->certificate);
    json_member_string(json, "PrivateKey", ca.signer->key);
    if (ca.signer == ca.active) {
        json_member_text(json, "ID", CA_KEY_ID_PRIMARY);
    } else {
        json_member_text(json, "ID", CA_KEY_ID_SECONDARY);
        json_member_string(json, "IntermediateCert", ca.signer->certificate);
    }
    put_ca_record(exporter, CONSUL_CA_KEY);

    json_open(json, '{');
    json_member_string(json, "ClusterID", cas.domain);
    json_member_text(json, "Provider", "consul");
    json_member_json(json, "Config", "{\"LeafCertTTL\":\"72h\",\"IntermediateCertTTL\":\"8760h\"}");
    put_ca_record(exporter, CONSUL_CA_CONFIG);
    consul_ca_deinit(&ca);
}

/* Exports the whole state except the nodes' network coordinates, which the agents report again
 * within a minute. */
static void put_state(struct exporter *exporter)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SESSION, STORE_ACL, STORE_KV,
                                              STORE_QUERY};
    msgpack_packer packer = pack_into(&exporter->out);
    struct snapshot_meta *meta = exporter->meta;
    struct autopilot_config autopilot;

    store_applied_get(&exporter->txn, &meta->term, &meta->index);
    meta->index += restore_index_offset(&exporter->txn);
    msgpack_pack_map(&packer, 1);
    pack_put_text(&exporter->out, "LastIndex");
    msgpack_pack_uint64(&packer, meta->index);
    if (autopilot_config_find(&exporter->txn, &autopilot)) {
        record_json_autopilot(&exporter->json, autopilot);
        put_record(exporter, CONSUL_AUTOPILOT);
    }
    for (size_t i = 0; i < ARRAY_COUNT(tables); i++) {
        put_table(exporter, tables[i], SLICE_EMPTY);
    }
    put_cas(exporter);
    store_require_memory(&exporter->txn, !exporter->out.failed);
}

int consul_export(struct store *store, const char *directory, int fd, struct snapshot_meta *meta,
                  struct errmsg *err)
{
    struct exporter exporter = {.meta = meta};
    int rc;

    store_read_begin(store, &exporter.txn);
    put_state(&exporter);
    /* The disk may stall, so it is written only after the transaction has ended. */
    if (store_read_end(&exporter.txn) == STORE_OK) {
        meta->bytes = exporter.out.size;
        rc = archive_file_write(directory, fd, buffer_slice(&exporter.out), 0, err);
    } else {
        rc = errmsg_set(err, SNAPSHOT_EIO, "cannot export the state: read error or out of memory");
    }
    buffer_deinit(&exporter.json);
    buffer_deinit(&exporter.out);
    return rc;
}
