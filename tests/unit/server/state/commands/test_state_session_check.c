/* Tests how the state machine reads the definition of a check of the type "session". */

#include "tests/unit/support/limit_fixture.h"

#include "kv/util/macros.h"
#include "tests/unit/support/unit.h"

/* Returns whether a check with this definition passes once a session named `name` exists. */
static bool follows(const char *definition, struct slice name)
{
    const struct catalog_check given = {.id = text("c"),
                                        .status = text("critical"),
                                        .type = text("session"),
                                        .definition = text(definition)};
    const struct uuid id = id_of(1);
    struct catalog_check check;
    struct machine machine;

    machine_open(&machine, 0);
    encode_checks(&machine.command, text("n"), NULL, given, 0, 1);
    assert_true(machine_apply(&machine));
    encode_session(&machine.command, 1, text("n"), name, SLICE_EMPTY);
    assert_true(machine_apply(&machine));
    assert_true(catalog_check_find(&machine.txn, text("n"), text("c0"), &check));
    const bool passes = !catalog_check_is_critical(&check);

    command_encode_session_destroy(&machine.command, &id, text("test"));
    assert_true(machine_apply(&machine));
    assert_true(catalog_check_find(&machine.txn, text("n"), text("c0"), &check));
    assert_true(catalog_check_is_critical(&check));
    machine_close(&machine);
    return passes;
}

/* Version 0.8.0 read the definition with jansson, and a log can still have its entries. */
static void the_name_is_decoded_as_jansson_decodes_it(void **state)
{
    static const struct {
        const char *definition, *name;
        bool follows;
    } cases[] = {
        {"{\"SessionName\":\"pg\"}", "pg", true},
        {" { \"TTL\": 5, \"SessionName\": \"pg\" } ", "pg", true},
        {"{\"SessionName\":\"pg\"}", "PG", false},
        {"{\"SessionName\":\"pg\"}", "p", false},
        {"{\"SessionName\":\"pg\"}", "pg1", false},
        {"{\"sessionname\":\"pg\"}", "pg", false},
        {"{\"SessionName\":\"a\\\"\\\\\\/\\b\\f\\n\\r\\t\"}", "a\"\\/\b\f\n\r\t", true},
        {"{\"SessionName\":\"a\\n\"}", "a\\n", false},
        {"{\"SessionName\":\"\\u0001\\u00E9\\u20ac\"}", "\x01\xc3\xa9\xe2\x82\xac", true},
        {"{\"SessionName\":\"\xc3\xa9\"}", "\xc3\xa9", true},
        {"{\"SessionName\":\"\\ud83d\\ude00\"}", "\xf0\x9f\x98\x80", true},
        {"{\"SessionName\":\"\\ud83d\"}", "\xed\xa0\xbd", false},
        {"{\"SessionName\":\"old\",\"Session\\u004eame\":\"pg\"}", "pg", true},
        {"{\"SessionName\":\"old\",\"SessionName\":\"pg\"}", "pg", true},
        {"{\"SessionName\":\"pg\",\"SessionName\":\"new\"}", "pg", false},
        {"{\"Header\":{\"SessionName\":[\"pg\"]}}", "pg", false},
        {"{\"SessionName\":12}", "12", false},
        {"{\"SessionName\":\"pg\"", "pg", false},
        {"", "pg", false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        if (follows(cases[i].definition, text(cases[i].name)) != cases[i].follows) {
            fail_msg("case %zu: %s", i, cases[i].definition);
        }
    }
    assert_true(follows("{\"SessionName\":\"a\\u0000b\"}", SLICE_LITERAL("a\0b")));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_name_is_decoded_as_jansson_decodes_it),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
