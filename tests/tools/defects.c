/* Deliberate defects for proconsul_defective, the copy of the program with which test_harness.py
 * shows that the tests notice them. The variable PROCONSUL_DEFECT selects one. The linker sends the
 * program's calls of kv_set and kv_lock here. */
#include "kv/kv.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

__typeof__(kv_set) __real_kv_set, __wrap_kv_set;
__typeof__(kv_lock) __real_kv_lock, __wrap_kv_lock;

static bool is_selected(const char *defect)
{
    const char *selected = getenv("PROCONSUL_DEFECT");

    return selected != NULL && strcmp(selected, defect) == 0;
}

/* Recognizes the server by the name of its configuration file. */
static bool is_third_server(void)
{
    static const char name[] = "server-3.json";
    char arguments[4096];
    FILE *file = fopen("/proc/self/cmdline", "r");

    assert(file != NULL);
    const size_t size = fread(arguments, 1, sizeof arguments, file);
    (void)fclose(file);
    return memmem(arguments, size, name, sizeof name) != NULL;
}

/* Only one server has these defects, so that its site keeps working without it. */
static void misbehave(void)
{
    if (is_selected("crash") && is_third_server()) {
        assert(!"a deliberate crash");
    }
    if (is_selected("memory-error") && is_third_server()) {
        char *text = strdup("short");

        (void)puts(text + strlen(text) + 1);
        free(text);
    }
    if (is_selected("leak") && is_third_server()) {
        (void)puts(strdup("a deliberate leak"));
    }
}

void __wrap_kv_set(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
                   uint64_t flags)
{
    misbehave();
    if (is_selected("lost-write") && memchr(key.data, '7', key.size) != NULL) {
        return;
    }
    __real_kv_set(txn, index, key, value, flags);
}

bool __wrap_kv_lock(struct store_txn *txn, uint64_t index, struct slice key, struct slice value,
                    uint64_t flags, const struct uuid *session)
{
    misbehave();
    const bool granted = __real_kv_lock(txn, index, key, value, flags, session);

    return granted || is_selected("second-holder");
}
