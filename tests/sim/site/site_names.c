/* A fault that writes the records of a second Patroni cluster in a random order, and compares every
 * way to ask for its primary with a model. The seed decides whether the ties are declared, and
 * whether api_url has a host name. The cluster is paused, so a silent holder keeps its name. */

#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/uuid.h"
#include "tests/sim/site/site_fault.h"

#define KEYS "/v1/kv/service/shop/"
#define MASTER "%22master%22+in+"

enum { MEMBERS = 3, STEPS = 60, REQUEST_BYTES = 1024 };

enum check_state { PASSES, SHOWS_REPLICA, SILENT_ON_NODE, SILENT_ON_INSTANCE, SILENT_ELSEWHERE };

static struct member {
    unsigned number;
    char session[UUID_TEXT_BYTES + 1];
    bool tagged, omitted;
    enum check_state check;
} members[MEMBERS];

static const struct member *holder;
static struct buffer response;

static bool is_declared(void)
{
    return site.seed % 2 == 0;
}

static bool has_host_name(void)
{
    return site.seed % 3 != 0;
}

/* --- requests --- */

/* Returns the formatted text, with double quotes for the single ones. It is valid until the next
 * call but one, so that a request can have a target and a body. */
__attribute__((format(printf, 1, 2))) static const char *text(const char *format, ...)
{
    static char texts[2][REQUEST_BYTES];
    static unsigned count;
    char *out = texts[count++ % 2];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(out, REQUEST_BYTES, format, arguments);
    va_end(arguments);
    for (char *quote = out; (quote = strchr(quote, '\'')) != NULL;) {
        *quote = '"';
    }
    return out;
}

static void put(const char *target, const char *body)
{
    operate("PUT", target, slice_from_text(body), &response);
}

static bool response_has(const char *part)
{
    return memmem(response.data, response.size, part, strlen(part)) != NULL;
}

static void require(bool condition, const char *problem, const char *subject)
{
    if (!condition && check_exceeds(CHECK_TIES, 1)) {
        fail("ties: %s: %s", subject, problem);
    }
}

/* --- the members --- */

static void member_register(const struct member *member)
{
    static const char *const subnets[] = {
        [SILENT_ON_NODE] = "2", [SILENT_ON_INSTANCE] = "3", [SILENT_ELSEWHERE] = "4"};
    const unsigned n = member->number;
    char meta[TEXT_BYTES] = "", output[TEXT_BYTES] = "";

    if (is_declared()) {
        (void)snprintf(meta, sizeof(meta),
                       "'patroni-leader-key':'service/shop/leader','patroni-member':'m%u'", n);
    }
    if (member->check == SHOWS_REPLICA) {
        (void)snprintf(output, sizeof(output),
                       "503 {\\'state\\':\\'running\\',\\'role\\':\\'replica\\'}");
    } else if (member->check != PASSES) {
        (void)snprintf(output, sizeof(output), "Get http://10.%s.0.%u:8008/primary: EOF",
                       subnets[member->check], n);
    }
    put("/v1/catalog/register",
        text("{'Node':'shop%u','Address':'10.2.0.%u','Service':{'ID':'shop/m%u','Service':'shop',"
             "'Address':'10.3.0.%u','Port':5432,'Tags':['%s'],'Meta':{%s}},'Check':{'Name':'api',"
             "'ServiceID':'shop/m%u','Type':'http','Status':'%s','Output':'%s'}}",
             n, n, n, n, member->tagged ? "master" : "replica", meta, n,
             member->check == PASSES ? "passing" : "critical", output));
}

static void member_join(struct member *member)
{
    const unsigned n = member->number;

    put("/v1/session/create",
        text("{'Name':'shop-m%u','Node':'shop%u','Checks':[],'LockDelay':'0s','Behavior':'delete'}",
             n, n));
    json_t *created = json_loadb(response.data, response.size, 0, NULL);

    (void)snprintf(member->session, sizeof(member->session), "%s",
                   json_string_value(json_object_get(created, "ID")));
    json_decref(created);
    put(text(KEYS "members/m%u?acquire=%s", n, member->session),
        text("{'conn_url':'postgres://10.3.0.%u:5432/postgres','state':'running','role':'primary',"
             "'api_url':'http://%s%u:8008/patroni'}",
             n, has_host_name() ? "db" : "10.2.0.", n));
}

/* --- the model --- */

static void model_follow(void)
{
    for (struct member *member = members; member < members + MEMBERS; member++) {
        if (holder != NULL) {
            member->omitted = member != holder && member->tagged;
        } else if (!member->tagged || (is_declared() && member->check == SHOWS_REPLICA)) {
            member->omitted = false;
        }
    }
}

static bool model_has_tag(const struct member *member)
{
    return member->tagged && !member->omitted;
}

/* Silence is excused for the holder, if the check asks its REST API. */
static bool model_passes(const struct member *member)
{
    const bool asks_api =
        member->check == SILENT_ON_NODE || (member->check == SILENT_ON_INSTANCE && has_host_name());

    return member->check == PASSES || (member == holder && asks_api);
}

static void step(struct member *member)
{
    const uint64_t kind = pick(0, 5);

    if (kind <= 1 && holder == NULL) {
        put(text(KEYS "leader?acquire=%s", member->session), text("m%u", member->number));
        holder = member;
    } else if (kind == 0) {
        operate("DELETE", KEYS "leader", SLICE_EMPTY, NULL);
        holder = NULL;
    } else if (kind == 2) {
        put(text("/v1/session/destroy/%s", member->session), "");
        holder = holder == member ? NULL : holder;
        member_join(member);
    } else {
        /* Silence does not take back a failing response, so the check passes in between. */
        member->check = PASSES;
        member_register(member);
        member->check =
            one_in(2) ? PASSES : (enum check_state)pick(SHOWS_REPLICA, SILENT_ELSEWHERE);
        member->tagged = is_declared() || !one_in(4);
        member_register(member);
    }
    model_follow();
}

/* --- the ways to ask --- */

/* Requires that a listing has exactly the members with the tag, or only the `healthy` ones. */
static void expect_members(const char *target, bool healthy)
{
    operate("GET", target, SLICE_EMPTY, &response);
    for (const struct member *member = members; member < members + MEMBERS; member++) {
        require(response_has(text("shop/m%u", member->number)) ==
                    (model_has_tag(member) && (!healthy || model_passes(member))),
                "the wrong members are listed as primaries", target);
    }
}

static void expect_tag(const char *method, const char *target, const char *body, bool shown)
{
    operate(method, target, slice_from_text(body), &response);
    require(response_has("\"master\"") == shown, shown ? "the tag is missing" : "the tag is shown",
            target);
}

static void expect_everywhere(const struct member *member)
{
    const unsigned n = member->number;
    const bool shown = model_has_tag(member);

    expect_members("/v1/catalog/service/shop?tag=master", false);
    expect_members("/v1/catalog/service/shop?filter=" MASTER "ServiceTags", false);
    expect_members("/v1/health/checks/shop?filter=" MASTER "ServiceTags", false);
    expect_members("/v1/health/service/shop?filter=" MASTER "Service.Tags", false);
    expect_members("/v1/health/service/shop?passing&tag=master", true);
    expect_tag("GET", text("/v1/catalog/node/shop%u", n), "", shown);
    expect_tag("GET", text("/v1/health/node/shop%u", n), "", shown);
    expect_tag("GET", text("/v1/catalog/services?filter=Node==shop%u", n), "", shown);
    expect_tag("PUT", "/v1/txn",
               text("[{'Service':{'Verb':'get','Node':'shop%u','Service':{'ID':'shop/m%u'}}},"
                    "{'Check':{'Verb':'get','Check':{'Node':'shop%u','CheckID':'api'}}}]",
                    n, n, n),
               shown);
    expect_tag("GET", text("/v1/catalog/node/shop%u?stored-tags", n), "", member->tagged);
}

/* --- a service for readers --- */

/* Registers a service and its check separately, so that the check can change alone. The catalog
 * must get the default exactly if the check asks for /replica and the definition has no value. */
static void step_reader(bool first)
{
    static const char *const paths[] = {"replica", "replica?lag=1MB", "read-only", "x/replica"};
    static const char *const metas[] = {"", "'patroni-readers':'off'", "'patroni-readers':'stale'"};
    static size_t meta;
    const struct host *host = site.applications->host;
    const char *body;

    if (first || one_in(2)) {
        meta = one_in(2) ? 0 : pick(1, ARRAY_COUNT(metas) - 1);
        body = text("{'Name':'reader','Meta':{%s}}", metas[meta]);
        (void)http_call(host, "PUT", "/v1/agent/service/register", slice_from_text(body),
                        OPERATOR_TIMEOUT, NULL);
    }
    const size_t path = pick(0, ARRAY_COUNT(paths) - 1);

    body = text("{'Name':'asks','ServiceID':'reader','Interval':'1h','HTTP':'http://%s:1/%s'}",
                host->address, paths[path]);
    (void)http_call(host, "PUT", "/v1/agent/check/register", slice_from_text(body),
                    OPERATOR_TIMEOUT, NULL);
    thread_sleep(100 * MS);
    operate("GET", "/v1/catalog/service/reader", SLICE_EMPTY, &response);
    require(response_has("\"stale\"") == (meta == 2 || (meta == 0 && path < 2)),
            "a service has the wrong value of patroni-readers", paths[path]);
}

void fault_names(void)
{
    holder = NULL;
    operate("DELETE", KEYS "?recurse", SLICE_EMPTY, NULL);
    put(KEYS "config", text("{'pause':true}"));
    for (unsigned i = 0; i < MEMBERS; i++) {
        members[i] = (struct member){.number = i + 1, .tagged = true};
        put("/v1/catalog/deregister", text("{'Node':'shop%u'}", i + 1));
        member_register(&members[i]);
        member_join(&members[i]);
    }
    for (unsigned i = 0; i < STEPS; i++) {
        step(&members[pick(0, MEMBERS - 1)]);
        expect_everywhere(&members[pick(0, MEMBERS - 1)]);
        step_reader(i == 0);
    }
    buffer_deinit(&response);
}
