#ifndef TESTS_UNIT_SUPPORT_RECORDS_FIXTURE_H
#define TESTS_UNIT_SUPPORT_RECORDS_FIXTURE_H

/* Writes catalog records through each way into the state, and reads them through each way out. The
 * unit tests and the fuzz target share this file. Include it after <cmocka.h>. */

#include "dns/dns.h"
#include "server/api/consul/snapshot/consul_state.h"
#include "server/api/http/http_dispatch.h"
#include "server/state/commands/validate.h"
#include "server/state/json/record_pack.h"
#include "tests/unit/support/dns_fixture.h"
#include "tests/unit/support/http_client.h"

enum records_way {
    RECORDS_AGENT,        /* fields (see below), sent as by a client agent */
    RECORDS_OLD_LEADER,   /* fields, applied without validation as by version 0.3.0 */
    RECORDS_REGISTER,     /* the JSON of /v1/catalog/register */
    RECORDS_TXN,          /* the JSON of /v1/txn */
    RECORDS_CONSUL_AGENT, /* the MessagePack of Catalog.Register */
    RECORDS_WAYS,
};

/* A registration is given as these fields, separated by '|'. A field that starts with '*' is
 * repeated until it is too large for a DNS record, so that short inputs reach the size limits. */
/* clang-format off */
enum { F_NODE, F_ADDRESS, F_META_KEY, F_META_VALUE, F_SERVICE, F_TAG, F_SERVICE_ADDRESS, F_PORT,
       F_TAGGED_PORT, F_EXTRA, F_CHECK, F_STATUS, F_DEFINITION, F_COUNT };
/* clang-format on */
enum { RECORDS_LARGE_BYTES = 70 * 1000 };

static void records_open(struct http_fixture *fixture)
{
    static struct http_route internal[32];
    static const struct http_route *const tables[] = {
        v1_routes_catalog, v1_routes_health, v1_routes_query, v1_routes_txn, internal, NULL};

    http_fixture_open(fixture, 0);
    for (size_t i = 0; v1_routes_internal[i].path != NULL; i++) {
        internal[i] = v1_routes_internal[i];
        internal[i].agents_only = false;
    }
    http_routes_set(fixture->server.http, tables);
}

/* Sends one request. Returns the status, and stores the response body in `out`. */
static unsigned records_query(struct http_fixture *fixture, const char *line, struct slice body,
                              struct buffer *out)
{
    struct buffer request = {0};
    struct client client;

    buffer_printf(&request, "%s HTTP/1.0\r\nContent-Length: %zu\r\n\r\n", line, body.size);
    buffer_append_slice(&request, body);
    client_open(fixture, &client);
    for (size_t at = 0; !client.closed; client_read(&client)) {
        const ssize_t sent = send(client.fd, request.data + at, request.size - at, MSG_NOSIGNAL);

        at += sent > 0 ? (size_t)sent : 0;
        (void)uv_run(&fixture->loop, UV_RUN_NOWAIT);
    }
    assert(client.data != NULL);
    const char *end = strstr(client.data, "\r\n\r\n");
    const unsigned status = (unsigned)strtoul(client.data + strlen("HTTP/1.0 "), NULL, 10);

    assert(end != NULL);
    buffer_clear(out);
    buffer_append(out, end + 4, client.size - (size_t)(end + 4 - client.data));
    client_close(&client);
    buffer_deinit(&request);
    return status;
}

static inline void records_encode(struct slice text, struct buffer *command)
{
    struct buffer fields[F_COUNT] = {{0}};
    struct buffer meta = {0}, tags = {0}, tagged = {0}, record = {0}, checks = {0};
    struct slice f[F_COUNT];
    char port[16] = "";

    for (size_t i = 0, at = 0; i < F_COUNT; i++, at++) {
        const size_t start = at;

        while (at < text.size && text.data[at] != '|') {
            at++;
        }
        while (at > start && (fields[i].size == 0 ||
                              (text.data[start] == '*' && fields[i].size < RECORDS_LARGE_BYTES))) {
            buffer_append(&fields[i], text.data + start, at - start);
        }
        f[i] = buffer_slice(&fields[i]);
    }
    (void)slice_copy_text(f[F_PORT], port, sizeof(port));
    strings_pack_add(&meta, f[F_META_KEY]);
    strings_pack_add(&meta, f[F_META_VALUE]);
    strings_pack_add(&tags, f[F_TAG]);
    strings_pack_add(&tagged, SLICE_LITERAL("lan"));
    strings_pack_add(&tagged, f[F_SERVICE_ADDRESS]);
    strings_pack_add(&tagged, f[F_TAGGED_PORT]);
    catalog_check_encode(&record, &(struct catalog_check){.id = f[F_CHECK],
                                                          .status = f[F_STATUS],
                                                          .service_id = f[F_SERVICE],
                                                          .definition = f[F_DEFINITION]});
    buffer_put_string(&checks, buffer_slice(&record));
    const struct catalog_registration registration = {
        .node = {.name = f[F_NODE],
                 .address = f[F_ADDRESS],
                 .meta = strings_from_packed(buffer_slice(&meta), 2)},
        .has_service = true,
        .service = {.id = f[F_SERVICE],
                    .name = f[F_SERVICE],
                    .tags = strings_from_packed(buffer_slice(&tags), 1),
                    .address = f[F_SERVICE_ADDRESS],
                    .tagged_addresses = strings_from_packed(buffer_slice(&tagged), 3),
                    .port = (uint32_t)strtoul(port, NULL, 10),
                    .weight_passing = 1,
                    .extra = f[F_EXTRA]},
        .check_count = 1,
        .checks = buffer_slice(&checks)};

    command_encode_register(command, &registration);
    for (size_t i = 0; i < F_COUNT; i++) {
        buffer_deinit(&fields[i]);
    }
    buffer_deinit(&meta);
    buffer_deinit(&tags);
    buffer_deinit(&tagged);
    buffer_deinit(&record);
    buffer_deinit(&checks);
}

/* Writes `input` in the given way. Returns the HTTP status, or its equivalent. */
static inline unsigned records_write(struct http_fixture *fixture, enum records_way way,
                                     struct slice input)
{
    struct buffer body = {0}, out = {0};
    struct command_result result;
    unsigned status = 400;

    if (way == RECORDS_AGENT) {
        records_encode(input, &body);
        status = records_query(fixture, "PUT /v1/internal/catalog", buffer_slice(&body), &out);
    } else if (way == RECORDS_OLD_LEADER) {
        records_encode(input, &body);
        fake_apply(&fixture->consensus, &body, &result);
        status = result.status == COMMAND_DONE ? 200 : 500;
    } else if (way != RECORDS_CONSUL_AGENT) {
        status = records_query(
            fixture, way == RECORDS_TXN ? "PUT /v1/txn" : "PUT /v1/catalog/register", input, &out);
    } else if (record_to_json(&body, input)) {
        status = records_query(fixture, "PUT /v1/catalog/register", buffer_slice(&body), &out);
    }
    buffer_deinit(&body);
    buffer_deinit(&out);
    return status;
}

/* Saves a snapshot and restores it. Appends the restore's report to `report`. Returns false if the
 * snapshot could not be imported. Saving must always succeed. */
static inline bool records_restore(struct http_fixture *fixture, bool consul_format,
                                   struct buffer *report)
{
    static const struct raft_configuration configuration = {.count = 1,
                                                            .servers = {{.id = 1, .voter = true}}};
    struct consul_import import = consul_import_begin("dc1");
    const struct uuid id = random_uuid();
    struct buffer records = {0}, command = {0};
    struct command_result result;
    struct snapshot_meta meta;
    struct archive *archive;
    struct errmsg err = {""};
    uint64_t bytes;
    int fd;
    int rc =
        archive_save(fixture->server.store, &configuration,
                     &(struct archive_cluster){.servers = SLICE_LITERAL("[]")},
                     consul_format ? consul_export : NULL, fixture->dir, &meta, &fd, &bytes, &err);

    assert(rc == SNAPSHOT_OK);
    rc = archive_open(fd, fixture->dir, UINT32_MAX, &import.archive, &archive, &err);
    (void)close(fd);
    if (rc != SNAPSHOT_OK) {
        return false;
    }
    for (enum command_restore_step step = COMMAND_RESTORE_BEGIN; step <= COMMAND_RESTORE_FINISH;
         step++) {
        buffer_clear(&records);
        buffer_clear(&command);
        if (step == COMMAND_RESTORE_ADD) {
            rc = archive_next(archive, &records, SIZE_MAX, &err);
            assert(rc == SNAPSHOT_OK || rc == SNAPSHOT_ENOTFOUND);
        } else if (step == COMMAND_RESTORE_FINISH) {
            restore_origin_encode(&records, &import.archive.origin);
        }
        command_encode_restore(&command, step, &id, buffer_slice(&records),
                               archive_record_count(archive));
        fake_apply(&fixture->consensus, &command, &result);
    }
    consul_import_report(&import, report);
    archive_report(archive, report);
    archive_free(archive);
    buffer_deinit(&records);
    buffer_deinit(&command);
    return result.status == COMMAND_DONE;
}

/* Returns the number of answers to a DNS question such as "web.service.consul SRV". */
static inline unsigned records_lookup(struct http_fixture *fixture, const char *question, bool tcp)
{
    static uint8_t response[DNS_MESSAGE_BYTES_MAX];
    const struct dns_config config = {
        .domain = "consul", .datacenter = "dc1", .udp_answer_limit = 3, .node_meta_txt = true};
    struct store_txn txn;
    uint8_t query[512];
    uint64_t random = 1;

    store_read_begin(fixture->server.store, &txn);
    const size_t size =
        dns_respond(&txn, &config, query, dns_fixture_query(question, 0, query, sizeof(query)), tcp,
                    1, &random, response, sizeof(response));

    fake_read_end(&txn);
    assert(size >= DNS_HEADER_BYTES);
    return (unsigned)response[6] << 8 | response[7];
}

/* Reads the node "n" and the service "web" in every way, and everything else in listings. Each
 * response must be JSON that can also be sent to Consul's agents. The web UI reads the same
 * endpoints. */
static inline void records_read_all(struct http_fixture *fixture)
{
    static const char *const listings[] = {
        "GET /v1/catalog/nodes",        "GET /v1/catalog/services",
        "GET /v1/catalog/service/web",  "GET /v1/catalog/node/n",
        "GET /v1/health/state/any",     "GET /v1/health/service/web",
        "GET /v1/internal/dump/nodes/", "GET /v1/internal/dump/services"};
    static const char *const for_agents[] = {"GET /v1/internal/node/n?page=",
                                             "GET /v1/internal/service/web"};
    static const char *const questions[] = {"web.service.consul SRV", "web.service.consul ANY",
                                            "n.node.consul ANY", "n.node.consul A",
                                            "1.0.0.10.in-addr.arpa PTR"};
    struct buffer out = {0}, packed = {0};

    for (size_t i = 0; i < sizeof(listings) / sizeof(listings[0]); i++) {
        const unsigned status = records_query(fixture, listings[i], SLICE_EMPTY, &out);
        json_error_t error;
        json_t *json = json_loadb(out.data, out.size, JSON_ALLOW_NUL | JSON_DECODE_ANY, &error);

        assert(status == 200);
        /* A NUL in a key is valid JSON, although Jansson cannot hold it. */
        assert(json != NULL || json_error_code(&error) == json_error_null_byte_in_key);
        json_decref(json);
        const bool converted = record_from_json(&packed, buffer_slice(&out));

        assert(converted);
    }
    for (size_t i = 0; i < sizeof(for_agents) / sizeof(for_agents[0]); i++) {
        const unsigned status = records_query(fixture, for_agents[i], SLICE_EMPTY, &out);

        assert(status == 200);
    }
    for (size_t i = 0; i < 2 * sizeof(questions) / sizeof(questions[0]); i++) {
        (void)records_lookup(fixture, questions[i / 2], i % 2 == 1);
    }
    buffer_deinit(&out);
    buffer_deinit(&packed);
}

#endif
