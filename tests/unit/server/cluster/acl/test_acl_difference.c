/* Tests how the records of the primary datacenter are compared with the copies and stored. The
 * cases are the races and bad records that a running federation cannot be made to produce at will.
 */

#include "tests/unit/support/state_fixture.h"

#include "server/cluster/acl/acl_difference.h"
#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

#define ID(digit) "11111111-0000-4000-8000-00000000000" #digit
#define POLICY(digit, name, access)                                                                \
    "{\"ID\":\"" ID(digit) "\",\"Name\":\"" name                                                   \
                           "\",\"Rules\":\"key \\\"k\\\" { policy = \\\"" access "\\\" }\"}"
#define LINK(digit) "\"Policies\":[{\"ID\":\"" ID(digit) "\",\"Name\":\"any\"}]"
#define TOKEN(digit, secret, more)                                                                 \
    "{\"AccessorID\":\"" ID(digit) "\",\"SecretID\":\"" secret "\"," more "}"

struct site {
    struct fixture fixture;
    uint64_t index;
    struct acl_source source;
    struct acl_difference difference;
    struct command_result result;
};

static int site_open(void **state)
{
    struct site *site = *state = calloc(1, sizeof(*site));

    fixture_open(&site->fixture);
    fixture_begin(&site->fixture);
    site->source.created_ms = 1;
    return 0;
}

static int site_close(void **state)
{
    struct site *site = *state;

    fixture_commit(&site->fixture);
    fixture_close(&site->fixture);
    free(site);
    return 0;
}

static void apply(struct site *site, struct buffer *command)
{
    assert_int_equal(command_apply(&site->fixture.txn, 1, ++site->index, buffer_slice(command),
                                   NULL, &site->result),
                     0);
    buffer_deinit(command);
}

/* Stores the lists as a full fetch would that began at `base_index`. */
static void copy_at(struct site *site, uint64_t base_index, const char *policies,
                    const char *tokens)
{
    const char *lists[ACL_TABLES] = {policies, "null", tokens};
    struct acl_fetched fetched = {.whole = {true, true, true}};
    struct buffer changes = {0};

    assert_true(acl_fetched_init(&fetched));
    for (enum acl_table table = 0; table < ACL_TABLES; table++) {
        json_t *json = acl_fetched_parse(text(lists[table]));

        assert_true(acl_fetched_add(&fetched, table, json, true));
        json_decref(json);
    }
    site->difference = (struct acl_difference){.out = &changes};
    acl_difference(&fetched, &site->fixture.txn, 1, &site->difference);
    for (struct reader it = reader_from(buffer_slice(&changes)); it.at < it.end;) {
        struct buffer command = {0};

        command_encode_acl_copy(&command, &(struct acl_copy){.source = site->source,
                                                             .base_index = base_index,
                                                             .changes = reader_string(&it)});

        apply(site, &command);
    }
    buffer_deinit(&changes);
    acl_fetched_deinit(&fetched);
}

static void copy(struct site *site, const char *policies, const char *tokens)
{
    copy_at(site, site->index, policies, tokens);
}

/* Returns 1 if the token may write the key, 0 if it may not, and -1 if it is unknown. */
static int writes(struct site *site, const char *secret, bool allow)
{
    struct permissions *permissions =
        acl_resolve(&site->fixture.txn, text(secret), "dc2", allow, 1);
    const bool known = permissions != NULL;
    const bool may = caller_may(&(struct caller){.permissions = permissions}, RESOURCE_KEY,
                                text("k"), ACCESS_WRITE);

    free(permissions);
    assert_true(store_ok(&site->fixture.txn));
    return known ? may : -1;
}

static void equal_records_are_not_written_again(void **state)
{
    struct site *site = *state;

    for (size_t written = 2, round = 0; round < 2; round++, written = 0) {
        copy(site, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
        assert_int_equal(site->difference.written, written);
        assert_int_equal(writes(site, "s", false), 1);
    }
    assert_true(site->result.ok);
    assert_int_equal(acl_check_bootstrap(&site->fixture.txn, 0, NULL), ACL_EBOOTSTRAPPED);
}

static void names_and_secrets_can_change_hands(void **state)
{
    struct site *site = *state;
    struct acl_record found;

    copy(site, "[" POLICY(1, "a", "write") "," POLICY(2, "b", "deny") "]", TOKEN(3, "s", LINK(2)));
    copy(site, "[" POLICY(1, "b", "write") "," POLICY(2, "a", "deny") "]", TOKEN(4, "s", LINK(1)));
    assert_int_equal(writes(site, "s", false), 1);
    assert_true(acl_find_by_name(&site->fixture.txn, ACL_POLICY, text("a"), &found));
    assert_true(slice_equal(found.id, text(ID(2))));
    assert_true(acl_find_by_name(&site->fixture.txn, ACL_POLICY, text("b"), &found));
    assert_true(slice_equal(found.id, text(ID(1))));
}

static void an_older_fetch_does_not_undo_a_newer_one(void **state)
{
    struct site *site = *state;

    copy(site, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
    copy_at(site, 0, POLICY(1, "p", "deny"), "[]");
    assert_int_equal(writes(site, "s", false), 1);
    assert_false(site->result.ok);

    const uint64_t before_removal = site->index;

    copy(site, POLICY(1, "p", "write"), "[]");
    copy_at(site, before_removal, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
    assert_int_equal(writes(site, "s", false), -1);
    copy(site, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
    assert_int_equal(writes(site, "s", false), 1);
}

static void a_policy_stays_while_a_listed_token_links_to_it(void **state)
{
    struct site *site = *state;

    copy(site, POLICY(1, "old", "write"), TOKEN(2, "s", LINK(1)));
    copy(site, POLICY(3, "new", "write"), TOKEN(2, "s", LINK(1)));
    assert_true(site->difference.outdated);
    assert_int_equal(writes(site, "s", false), 1);
    copy(site, POLICY(3, "new", "write"), TOKEN(2, "s", LINK(3)));
    assert_false(site->difference.outdated);
    assert_int_equal(site->difference.removed, 1);
}

static void an_invalid_policy_grants_nothing_new(void **state)
{
    struct site *site = *state;

    copy(site, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
    copy(site, "[" POLICY(1, "p", "later") "," POLICY(3, "q", "later") "]",
         "[" TOKEN(2, "s", LINK(1)) "," TOKEN(4, "t", LINK(3)) "]");
    assert_non_null(strstr(site->difference.skipped.text, "cannot copy policy"));
    assert_int_equal(writes(site, "s", false), 1);
    assert_int_equal(writes(site, "t", true), 0);
}

static void only_global_tokens_with_a_secret_are_copied(void **state)
{
    struct site *site = *state;

    copy(site, "[]",
         "[" TOKEN(1, "<hidden>", LINK(9)) "," TOKEN(2, "local", "\"Local\":true") "," TOKEN(
             3, "legacy", "\"Rules\":\"key\"") "]");
    assert_int_equal(site->difference.written, 0);
}

static void a_local_token_is_never_replaced(void **state)
{
    const struct acl_record local = {
        .kind = ACL_TOKEN, .id = text(ID(1)), .name = text("mine"), .local = true};
    struct site *site = *state;
    struct buffer command = {0};

    command_encode_acl(&command, ACL_CREATE, &local);
    apply(site, &command);
    copy(site, POLICY(3, "p", "write"),
         "[" TOKEN(1, "other", LINK(3)) "," TOKEN(2, "mine", LINK(3)) "]");
    assert_int_equal(writes(site, "mine", false), 0);
    assert_int_equal(writes(site, "other", false), -1);
}

static void a_fetch_from_another_cluster_changes_nothing(void **state)
{
    /* The first is a rebuilt Consul cluster, and the second is one that was migrated. */
    const struct acl_source others[] = {{.created_ms = 2}, {.cluster = {{1}}, .created_ms = 1}};
    struct site *site = *state;

    copy(site, POLICY(1, "p", "write"), TOKEN(2, "s", LINK(1)));
    const uint64_t checksum = fixture_checksum(&site->fixture.txn);

    for (size_t i = 0; i < 2; i++) {
        site->source = others[i];
        copy(site, "[]", "[]");
        assert_int_equal(site->result.status, COMMAND_REFUSED);
        assert_int_equal(fixture_checksum(&site->fixture.txn), checksum);
    }
}

/* A datacenter that had ACLs of its own must not lose them by getting primary_datacenter. */
static void own_records_are_replaced_only_on_request(void **state)
{
    const struct acl_record master = {
        .kind = ACL_TOKEN, .id = text(ID(1)), .name = text("master"), .created_ms = 7};
    struct site *site = *state;
    struct buffer command = {0};

    command_encode_acl(&command, ACL_INITIALIZE, &master);
    apply(site, &command);
    copy(site, "[]", "[]");
    assert_int_equal(writes(site, "master", false), 1);
    site->source.created_ms = 7; /* The records were imported from a secondary that ran Consul. */
    copy(site, "[]", "[]");
    assert_int_equal(writes(site, "master", false), -1);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, site_open, site_close)
    const struct CMUnitTest tests[] = {
        TEST(equal_records_are_not_written_again),
        TEST(names_and_secrets_can_change_hands),
        TEST(an_older_fetch_does_not_undo_a_newer_one),
        TEST(a_policy_stays_while_a_listed_token_links_to_it),
        TEST(an_invalid_policy_grants_nothing_new),
        TEST(only_global_tokens_with_a_secret_are_copied),
        TEST(a_local_token_is_never_replaced),
        TEST(a_fetch_from_another_cluster_changes_nothing),
        TEST(own_records_are_replaced_only_on_request),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
