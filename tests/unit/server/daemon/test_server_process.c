/* Tests that the process returns free heap memory to the system. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <malloc.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "server/daemon/process.h"
#include "tests/unit/support/unit.h"

/* The blocks are like the changed pages of a large transaction. A few stay in use between them. */
enum { BLOCK_BYTES = 4096, BLOCK_COUNT = 16 * 1024, KEPT_EVERY = 1024 };

static bool is_resident(uintptr_t address)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    unsigned char flags = 0;

    return mincore((void *)(address - address % page), 1, &flags) == 0 && (flags & 1) != 0;
}

static void a_worker_returns_a_large_free_heap_and_spares_what_is_in_use(void **state)
{
    static uintptr_t blocks[BLOCK_COUNT];
    char content[BLOCK_BYTES];
    size_t resident = 0;
    uv_loop_t loop;

    (void)state;
    process_tame_allocator(true);
    assert_int_equal(uv_loop_init(&loop), 0);
    memset(content, 'x', sizeof(content));
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        void *block = malloc(BLOCK_BYTES);

        assert_non_null(block);
        blocks[i] = (uintptr_t)memcpy(block, content, BLOCK_BYTES);
    }
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        if (i % KEPT_EVERY != 0) {
            free((void *)blocks[i]);
        }
    }
    /* A sanitizer replaces the allocator, and leaves glibc's heap empty. */
    const bool is_glibc_heap = mallinfo2().fordblks > BLOCK_COUNT / 2 * BLOCK_BYTES;

    process_trim(&loop);
    process_trim(&loop); /* The job is running already. */
    assert_int_equal(uv_loop_alive(&loop), is_glibc_heap);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        resident += is_resident(blocks[i]);
        if (i % KEPT_EVERY == 0) {
            assert_memory_equal((void *)blocks[i], content, BLOCK_BYTES);
            free((void *)blocks[i]);
        }
    }
    assert_true(!is_glibc_heap || resident < BLOCK_COUNT / 2);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_worker_returns_a_large_free_heap_and_spares_what_is_in_use),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
