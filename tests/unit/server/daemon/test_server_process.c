/* Tests that the process returns free heap memory to the system. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "server/daemon/process.h"
#include "tests/unit/support/unit.h"

/* The blocks are like the changed pages of a large transaction. A few stay in use between them. */
enum { BLOCK_BYTES = 4096, BLOCK_COUNT = 16 * 1024 };

static uintptr_t first_break;

static bool is_resident(uintptr_t address)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    unsigned char flags = 0;

    return mincore((void *)(address - address % page), 1, &flags) == 0 && (flags & 1) != 0;
}

/* Returns the largest size that the address space has had. */
static size_t peak_bytes(void)
{
    FILE *status = fopen("/proc/self/status", "r");
    char line[256];
    size_t kib = 0;

    assert_non_null(status);
    while (fgets(line, sizeof(line), status) != NULL) {
        if (strncmp(line, "VmPeak:", strlen("VmPeak:")) == 0) {
            kib = strtoul(line + strlen("VmPeak:"), NULL, 10);
        }
    }
    assert_int_equal(fclose(status), 0);
    assert_true(kib > 0);
    return kib * 1024;
}

/* The stacks of libuv's threads must not count as memory of the job. */
static void start_pool(uv_loop_t *loop)
{
    uv_fs_t request;

    assert_int_equal(uv_fs_stat(loop, &request, "/", uv_fs_req_cleanup), 0);
    assert_int_equal(uv_run(loop, UV_RUN_DEFAULT), 0);
}

static void check_trim(size_t kept_every)
{
    static uintptr_t blocks[BLOCK_COUNT];
    char content[BLOCK_BYTES];
    size_t resident = 0;
    uv_loop_t loop;

    process_tame_allocator(true);
    assert_int_equal(uv_loop_init(&loop), 0);
    start_pool(&loop);
    memset(content, 'x', sizeof(content));
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        void *block = malloc(BLOCK_BYTES);

        assert_non_null(block);
        blocks[i] = (uintptr_t)memcpy(block, content, BLOCK_BYTES);
    }
    process_trim(&loop);
    assert_false(uv_loop_alive(&loop));
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        if (i % kept_every != 0) {
            free((void *)blocks[i]);
        }
    }
    /* A sanitizer replaces the allocator, and leaves glibc's heap empty. */
    const bool is_glibc_heap = mallinfo2().fordblks > BLOCK_COUNT / 2 * BLOCK_BYTES;
    /* Under qemu-user, brk fails. The worker then cannot see that it has enlarged the heap. */
    const bool is_brk_heap = (uintptr_t)sbrk(0) - first_break > BLOCK_COUNT / 2 * BLOCK_BYTES;
    const size_t peak_before = peak_bytes();

    process_trim(&loop);
    process_trim(&loop); /* The job is running already. */
    assert_int_equal(uv_loop_alive(&loop), is_glibc_heap);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_true(!is_brk_heap || peak_bytes() - peak_before < BLOCK_COUNT / 8 * BLOCK_BYTES);
    for (size_t i = 0; i < BLOCK_COUNT; i++) {
        resident += is_resident(blocks[i]);
        if (i % kept_every == 0) {
            assert_memory_equal((void *)blocks[i], content, BLOCK_BYTES);
            free((void *)blocks[i]);
        }
    }
    assert_true(!is_glibc_heap || resident < BLOCK_COUNT / 2);
    assert_int_equal(uv_loop_close(&loop), 0);
}

static void a_worker_returns_a_large_free_heap_and_spares_what_is_in_use(void **state)
{
    (void)state;
    check_trim(1024);
}

static void the_worker_does_not_enlarge_a_heap_of_small_free_blocks(void **state)
{
    (void)state;
    check_trim(32);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_worker_returns_a_large_free_heap_and_spares_what_is_in_use),
        cmocka_unit_test(the_worker_does_not_enlarge_a_heap_of_small_free_blocks),
    };

    first_break = (uintptr_t)sbrk(0);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
