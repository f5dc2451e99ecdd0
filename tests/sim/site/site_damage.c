/* Damages the Raft logs of servers, and crashes those servers while they replace their files. Also
 * lets their storage fail for a while, which must cost no file. */

#include <fcntl.h>
#include <glob.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "tests/sim/site/site_fault.h"

enum { CRASHES_MAX = 4, HEADER_ID_OFFSET = 16 };

#define REPLACEMENT_TIME_MAX (40 * MS) /* All steps of a replacement fall within this time. */
#define REJOIN_TIME_MAX (90 * SECOND)
#define ERRORS_TIME_MAX (10 * SECOND)

/* Changes a bit in the header of the first segment. A second call repairs the file. */
static void flip_log(const struct node *server)
{
    char pattern[TEXT_BYTES];
    glob_t found;
    char byte = 0;

    (void)snprintf(pattern, sizeof(pattern), "%s/raft/*.wal", server->host->directory);
    if (glob(pattern, 0, NULL, &found) != 0) {
        fail("state: %s has no log", server->host->name);
        return;
    }
    trace("a bit in the log of %s changes", server->host->name);
    /* Direct system calls bypass the simulated disk. */
    const int fd = (int)syscall(SYS_openat, AT_FDCWD, found.gl_pathv[0], O_RDWR | O_CLOEXEC);
    const bool was_read = pread(fd, &byte, 1, HEADER_ID_OFFSET) == 1;

    byte ^= 1;
    if (!was_read || syscall(SYS_pwrite64, fd, &byte, 1, HEADER_ID_OFFSET) != 1) {
        fail("state: the log of %s cannot be changed", server->host->name);
    }
    (void)syscall(SYS_close, fd);
    globfree(&found);
}

static void restart_with_flipped_logs(unsigned servers)
{
    for (struct node *node = site.nodes; node < site.clients; node++) {
        if (servers & node_bit(node)) {
            node_kill(node, one_in(3));
            flip_log(node);
            node_start(node);
        }
    }
}

/* Returns true if the server writes the first file of a replacement at this moment. */
static bool begins_replacement(const struct node *server)
{
    char path[TEXT_BYTES];

    (void)snprintf(path, sizeof(path), "%s/catching-up.tmp", server->host->directory);
    return access(path, F_OK) == 0;
}

static void crash_during_replacements(void)
{
    uint64_t crashes = pick(0, CRASHES_MAX);

    for (const uint64_t end = now + 15 * SECOND; now < end && crashes > 0; thread_sleep(MS / 5)) {
        for (struct node *node = site.nodes; node < site.clients && crashes > 0; node++) {
            if (begins_replacement(node)) {
                thread_sleep(pick(0, REPLACEMENT_TIME_MAX));
                node_kill(node, one_in(2));
                node_start(node);
                crashes--;
            }
        }
    }
}

static void repair_logs(unsigned servers)
{
    if (one_in(2)) {
        restart_with_flipped_logs(servers);
        return;
    }
    for (const struct node *node = site.nodes; node < site.clients; node++) {
        if (servers & node_bit(node)) {
            flip_log(node);
        }
    }
}

static void put_key(char target[TEXT_BYTES])
{
    (void)snprintf(target, TEXT_BYTES, "/v1/kv/before/%llu", (unsigned long long)now);
    operate("PUT", target, SLICE_EMPTY, NULL);
}

/* Checks that all servers vote, and have the key that put_key has written. */
static void check_recovered(const char *target)
{
    for (const struct node *node = site.nodes; node < site.clients; node++) {
        if (!await_voter(node, true, REJOIN_TIME_MAX) && check_exceeds(CHECK_VOTER, 1)) {
            fail("voter: %s does not vote again after the damage", node->host->name);
        }
        check_read(node, target + sizeof("/v1/kv/") - 1);
    }
}

void fault_damage(void)
{
    const unsigned all = (1U << site.server_count) - 1;
    unsigned damaged = (unsigned)pick(1, all);
    unsigned repaired = 0;
    char target[TEXT_BYTES];

    put_key(target);
    restart_with_flipped_logs(damaged);
    /* Without a quorum, all files must stay as they are. An operator then repairs just enough. */
    while ((size_t)__builtin_popcount(damaged) > site.server_count / 2) {
        repaired |= damaged & -damaged;
        damaged &= ~repaired;
    }
    if (repaired != 0) {
        /* After an early repair, the leader still holds a request that it could not confirm. */
        thread_sleep(pick(SECOND / 2, one_in(2) ? 2 * SECOND : 15 * SECOND));
        repair_logs(repaired);
    }
    crash_during_replacements();
    endure(pick(5 * SECOND, 10 * SECOND));
    check_recovered(target);
}

static void let_syncs_fail(void *context)
{
    const struct node *server = context;

    trace("the syncs of %s fail", server->host->name);
    server->host->disk_fails = true;
    thread_sleep(pick(SECOND, ERRORS_TIME_MAX));
    trace("the syncs of %s work again", server->host->name);
    server->host->disk_fails = false;
}

void fault_errors(void)
{
    const unsigned failing = (unsigned)pick(1, (1U << site.server_count) - 1);
    char target[TEXT_BYTES];
    char path[TEXT_BYTES];

    put_key(target);
    for (struct node *node = site.nodes; node < site.clients; node++) {
        if (failing & node_bit(node)) {
            (void)thread_start(let_syncs_fail, node);
        }
    }
    endure(ERRORS_TIME_MAX + 5 * SECOND);
    check_recovered(target);
    for (const struct node *node = site.nodes; node < site.clients; node++) {
        (void)snprintf(path, sizeof(path), "%s/raft/damaged", node->host->directory);
        if (access(path, F_OK) == 0 && check_exceeds(CHECK_VOTER, 1)) {
            fail("voter: %s has replaced intact files", node->host->name);
        }
    }
}
