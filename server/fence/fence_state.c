/* Saves the state for the next process on this host. The file is never synced, because its times
 * mean nothing after a boot. It has two slots that are written in turn, so that a process that is
 * killed during a write leaves the state on which it has last acted. */

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <zlib.h>

#include "kv/util/hash.h"
#include "server/base/file.h"
#include "server/fence/fence_internal.h"

/* Raise this if the meaning or the order of a saved field changes. */
enum { STATE_VERSION = 1 };

#define STATE_BYTES_MIN offsetof(struct fence_saved, hosts)

/* Returns a hash of everything that must be equal for saved state to apply, or 0. */
static uint64_t identity_of(const struct fence_file *file)
{
    struct buffer text = {0};
    const int error = file_read("/proc/sys/kernel/random/boot_id", 64, &text);

    buffer_printf(&text, "%d %zu\n%s\n%s\n%s", STATE_VERSION, sizeof(struct fence_saved),
                  file->prefix, file->member, file->data_dir);
    const uint64_t hash =
        error == 0 && !text.failed ? hash_slice(HASH_INITIAL, buffer_slice(&text)) : 0;

    buffer_deinit(&text);
    return hash;
}

static uint32_t checksum_of(const struct fence_saved *saved)
{
    return (uint32_t)crc32_z(0, (const Bytef *)saved + sizeof(saved->checksum),
                             saved->size - sizeof(saved->checksum));
}

static off_t slot_offset(uint64_t sequence)
{
    return (off_t)(sequence % 2 * sizeof(struct fence_saved));
}

/* Returns the sequence number of the state in one slot, or 0 if it does not apply. */
static uint64_t load(struct fence_process *process, uint64_t slot, uint64_t identity,
                     uint64_t now_ms)
{
    struct fence_saved *saved = &process->saved;
    const ssize_t size = pread(process->state.fd, saved, sizeof(*saved), slot_offset(slot));

    return size >= (ssize_t)STATE_BYTES_MIN && saved->size >= STATE_BYTES_MIN &&
                   saved->size <= size && saved->checksum == checksum_of(saved) && identity != 0 &&
                   saved->identity == identity && saved->rules.stepped_ms <= now_ms
               ? saved->sequence
               : 0;
}

static void complain(struct fence_process *process, int error)
{
    if (!process->state.failed) {
        fence_log(LOG_ERROR,
                  "cannot write %s: %s. The fence works, but forgets its lease and the members if "
                  "it restarts. Check run_dir",
                  process->state.path, strerror(error));
    }
    process->state.failed = true;
}

/* A later process must not resume from a state that is older than this process's. */
static void discard(const struct fence_process *process)
{
    if (ftruncate(process->state.fd, 0) != 0) {
        (void)unlink(process->state.path);
    }
}

static void choose_path(struct fence_process *process)
{
    const char *service = getenv("RUNTIME_DIRECTORY"), *name = basename(process->path);
    const struct slice directory = process->file.run_dir[0] != '\0' || service == NULL
                                       ? slice_from_text(process->file.run_dir)
                                       : slice_before(slice_from_text(service), ':');

    (void)snprintf(process->state.path, sizeof(process->state.path), "%.*s%s%s.state",
                   (int)directory.size, directory.data, directory.size > 0 ? "/" : "",
                   directory.size > 0 ? name : process->path);
}

bool fence_state_open(struct fence_process *process, uint64_t now_ms)
{
    struct fence_saved *saved = &process->saved;
    const uint64_t identity = identity_of(&process->file);

    choose_path(process);
    process->state.fd = open(process->state.path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (process->state.fd < 0) {
        complain(process, errno);
    }
    const uint64_t even = load(process, 0, identity, now_ms);
    const uint64_t latest = max_u64(even, load(process, 1, identity, now_ms));

    if (latest != 0 && load(process, latest, identity, now_ms) == latest) {
        fence_resume(&saved->rules, now_ms);
        return true;
    }
    discard(process);
    memset(saved, 0, STATE_BYTES_MIN);
    saved->identity = identity;
    memcpy(saved->real_path, process->file.data_dir, sizeof(saved->real_path));
    fence_init(&saved->rules, fence_member_of(slice_from_text(process->file.member)), now_ms);
    return false;
}

void fence_state_save(struct fence_process *process)
{
    struct fence_saved *saved = &process->saved;

    if (process->state.fd < 0) {
        return;
    }
    saved->size = (uint32_t)(STATE_BYTES_MIN + saved->host_count * sizeof(saved->hosts[0]));
    saved->sequence++;
    saved->checksum = checksum_of(saved);
    const ssize_t size =
        pwrite(process->state.fd, saved, saved->size, slot_offset(saved->sequence));

    if (size == saved->size) {
        process->state.failed = false;
        return;
    }
    complain(process, size < 0 ? errno : ENOSPC);
    discard(process);
}
