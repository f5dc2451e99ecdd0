/* Sets up the process and its data directory, and supervises shutdown. */

#include "server/daemon/process.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <malloc.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/file.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/base/text.h"
#include "server/base/wall.h"

enum {
    /* Longest time that shutdown waits for the components to stop. After that the process exits
     * anyway, because a disk may be hung. */
    PROCESS_STOP_MS_MAX = 10 * 1000,
    /* malloc's mmap threshold: blocks of this size or more get their own mapping, and so go back to
     * the system when they are freed. LMDB allocates 2 MiB for each nested transaction. */
    PROCESS_MAPPED_BYTES_MIN = 4 << 20,
    PROCESS_TABLE_BYTES_MIN = 1 << 14, /* the lower mmap threshold that applies during startup */
    /* malloc's trim threshold: once this much memory is free at the top of the heap, it is returned
     * to the system at once. Less waits for process_trim, so that consecutive large requests reuse
     * their pages. Faulting them in again would cost more than the requests themselves. */
    PROCESS_TRIMMED_BYTES_MIN = 16 << 20,
    PROCESS_PAD_BYTES = 1 << 17, /* The heap grows by at least this much at a time. */
    /* process_trim leaves this much at the top of the heap, which is enough for a health check. */
    PROCESS_SPARE_BYTES = 1 << 15,
    /* The most free heap that process_trim returns on the event loop. That takes a few
     * milliseconds. A worker returns more, in chunks of the second size. */
    PROCESS_TRIM_BYTES_MAX = 32 << 20,
    PROCESS_CHUNK_BYTES = 256 << 10,
    /* Number of malloc arenas. malloc_trim shrinks only the first one. */
    PROCESS_ARENAS_MAX = 1,
    /* An open file limit below this value causes a warning. It is too low for the permitted number
     * of connections. */
    PROCESS_OPEN_FILES_WARN = 4096
};

/* --- before the event loop starts --- */

/* By default, glibc raises its mmap and trim thresholds to fit the largest block ever freed, and
 * gives each thread its own heap. One large listing or snapshot per thread would then keep tens of
 * MiB resident. */
void process_tame_allocator(bool started)
{
#ifdef __GLIBC__
    /* Use a low mmap threshold during startup. The large tables allocated then stay mostly unused.
     * If malloc gets them from mmap, their unused pages are never touched, not even for zeroing,
     * and so take no memory. */
    (void)mallopt(M_MMAP_THRESHOLD, started ? PROCESS_MAPPED_BYTES_MIN : PROCESS_TABLE_BYTES_MIN);
    (void)mallopt(M_TRIM_THRESHOLD, PROCESS_TRIMMED_BYTES_MIN);
    (void)mallopt(M_ARENA_MAX, PROCESS_ARENAS_MAX);
    (void)mallopt(M_TOP_PAD, started ? PROCESS_PAD_BYTES : 0);
#else
    (void)started;
#endif
}

void process_enlarge_pool(void)
{
    /* An operator's value takes precedence. If memory runs out, the pool keeps its default size. */
    (void)setenv("UV_THREADPOOL_SIZE", "8", 0);
}

#ifdef __GLIBC__
/* The job of process_trim. Only the event loop uses `running`. */
static struct {
    uv_work_t request;
    size_t free_bytes;
    bool running;
} process_trimmer;

/* malloc_trim holds the heap's lock while the kernel frees the pages, so on any thread it would
 * stop the event loop. This function first takes the free memory in chunks, and drops their pages
 * without that lock. Little is then left for malloc_trim. It stops once a chunk has enlarged the
 * heap, because the rest of the free memory is then in smaller blocks. */
static void process_on_trim(uv_work_t *request)
{
    const size_t page = (size_t)sysconf(_SC_PAGESIZE);
    const uintptr_t heap_end = (uintptr_t)sbrk(0);
    void **last = NULL; /* Each chunk begins with a pointer to the previous one. */

    (void)request;
    for (size_t i = 0; i < process_trimmer.free_bytes / PROCESS_CHUNK_BYTES; i++) {
        void **chunk = malloc(PROCESS_CHUNK_BYTES);

        if (chunk == NULL) {
            break;
        }
        *chunk = last;
        last = chunk;
        if ((uintptr_t)chunk + PROCESS_CHUNK_BYTES > heap_end) {
            break;
        }
        /* Only whole pages after the pointer belong to the chunk alone. */
        const size_t skipped = page - (uintptr_t)(chunk + 1) % page + sizeof(*chunk);

        (void)madvise((char *)chunk + skipped, (PROCESS_CHUNK_BYTES - skipped) / page * page,
                      MADV_DONTNEED);
    }
    while (last != NULL) {
        void **previous = *last;

        free(last);
        last = previous;
    }
    (void)malloc_trim(PROCESS_SPARE_BYTES);
}

static void process_on_trimmed(uv_work_t *request, int status)
{
    (void)request;
    (void)status;
    process_trimmer.running = false;
}
#endif

void process_trim(uv_loop_t *loop)
{
#ifdef __GLIBC__
    if (process_trimmer.running) {
        return;
    }
    /* Returned pages count as free too. They cannot be subtracted, because a large transaction may
     * have used them again since the last call. */
    process_trimmer.free_bytes = mallinfo2().fordblks;
    if (process_trimmer.free_bytes <= PROCESS_TRIM_BYTES_MAX) {
        (void)malloc_trim(PROCESS_SPARE_BYTES);
        return;
    }
    process_trimmer.running = true;
    /* This fails only for a missing callback. */
    (void)uv_queue_work(loop, &process_trimmer.request, process_on_trim, process_on_trimmed);
#else
    (void)loop;
#endif
}

static int process_drop_object(struct dl_phdr_info *object, size_t size, void *context)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);

    (void)size;
    (void)context;
    for (size_t i = 0; i < object->dlpi_phnum; i++) {
        const ElfW(Phdr) *part = &object->dlpi_phdr[i];
        const uintptr_t begin = (object->dlpi_addr + part->p_vaddr) & ~(page - 1);
        const uintptr_t end = object->dlpi_addr + part->p_vaddr + part->p_memsz;

        /* Skip writable segments, because dropping their pages would discard our changes. */
        if (part->p_type == PT_LOAD && (part->p_flags & PF_W) == 0) {
            /* On failure, the pages simply stay resident. */
            (void)madvise((void *)begin, end - begin, MADV_DONTNEED);
        }
    }
    return 0;
}

void process_drop_start(void)
{
    (void)dl_iterate_phdr(process_drop_object, NULL);
}

/* Unlike SIG_IGN, a handler is not inherited by scripts. */
static void process_on_idle_signal(int number)
{
    (void)number;
}

/* Ignored and blocked signals are inherited from the parent. With SIGCHLD ignored we could not get
 * the exit status of a script check, and with SIGTERM blocked we could not be stopped. */
void process_reset_signals(void)
{
    sigset_t signals;

    (void)sigfillset(&signals);         /* These calls cannot fail with these arguments. */
    (void)sigdelset(&signals, SIGCHLD); /* script_dedicate_thread has chosen who receives it. */
    (void)pthread_sigmask(SIG_UNBLOCK, &signals, NULL);
    (void)signal(SIGCHLD, SIG_DFL);
    /* Make a write to a closed connection return an error instead of killing the process. */
    (void)signal(SIGPIPE, SIG_IGN);
    /* Consul survives these, and operators send them. The event loop takes over SIGHUP later. */
    (void)signal(SIGUSR1, process_on_idle_signal);
    (void)signal(SIGUSR2, process_on_idle_signal);
    (void)signal(SIGHUP, process_on_idle_signal);
}

uint64_t process_raise_open_files(void)
{
    struct rlimit limit;

    if (getrlimit(RLIMIT_NOFILE, &limit) != 0) {
        log_write(LOG_WARN, "agent", "cannot read the limit of open files: %s", strerror(errno));
        return 0;
    }
    const unsigned long long before = (unsigned long long)limit.rlim_cur;

    if (limit.rlim_cur < limit.rlim_max) {
        limit.rlim_cur = limit.rlim_max;
        if (setrlimit(RLIMIT_NOFILE, &limit) != 0) {
            log_write(LOG_WARN, "agent", "cannot raise the limit of open files to %llu: %s",
                      (unsigned long long)limit.rlim_max, strerror(errno));
        } else {
            log_write(LOG_INFO, "agent", "raised the limit of open files from %llu to %llu", before,
                      (unsigned long long)limit.rlim_max);
        }
    }
    if (limit.rlim_max < PROCESS_OPEN_FILES_WARN) {
        log_write(LOG_WARN, "agent",
                  "only %llu open files are allowed; raise the limit (LimitNOFILE=, ulimit -n)",
                  (unsigned long long)limit.rlim_max);
    }
    return before;
}

int process_make_directory(const char *path, struct errmsg *err)
{
    char part[4096];

    if (strlen(path) >= sizeof(part)) {
        return errmsg_set(err, -1, "data_dir is too long");
    }
    (void)snprintf(part, sizeof(part), "%s", path);
    for (char *slash = strchr(part + 1, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        *slash = '\0';
        if (mkdir(part, 0755) != 0 && errno != EEXIST) {
            return errmsg_set_errno(err, -1, "cannot create directory %.300s", part);
        }
        *slash = '/';
    }
    if (mkdir(part, 0700) != 0 && errno != EEXIST) {
        return errmsg_set_errno(err, -1, "cannot create data_dir %.300s", part);
    }
    struct stat status;
    if (stat(path, &status) != 0 || !S_ISDIR(status.st_mode)) {
        return errmsg_set(err, -1, "data_dir %.300s is not a directory", path);
    }
    return 0;
}

int process_lock_directory(const char *path, int *lock_fd, struct errmsg *err)
{
    char file[4096];

    (void)snprintf(file, sizeof(file), "%s/.lock", path);
    *lock_fd = open(file, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    const int error = errno;

    if (*lock_fd < 0 && file_is_disk_fault(error)) {
        *lock_fd = open(file, O_RDONLY | O_CLOEXEC); /* A local lock needs no write access. */
    }
    if (*lock_fd < 0) {
        errno = error;
        return errmsg_set_errno(err, -1, "cannot open %.300s", file);
    }
    if (flock(*lock_fd, LOCK_EX | LOCK_NB) != 0) {
        return errno == EWOULDBLOCK
                   ? errmsg_set(err, -1, "data_dir %.300s is in use by another process", path)
                   : errmsg_set_errno(err, -1, "cannot lock %.300s", file);
    }
    return 0;
}

int process_write_file(const char *dir, const char *name, const char *text, struct errmsg *err)
{
    errno = file_replace(dir, name, slice_from_text(text), true);
    return errno == 0 ? 0 : errmsg_set_errno(err, -1, "cannot write %.300s/%s", dir, name);
}

/* Reads the node ID from data_dir. If the file does not exist, returns 0 and sets the ID to
 * zero. */
static int process_read_node_id(const char *dir, struct uuid *id, struct errmsg *err)
{
    char file[4096];
    char text[64];

    (void)snprintf(file, sizeof(file), "%s/node-id", dir);
    memset(id, 0, sizeof(*id));
    const int fd = open(file, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return errno == ENOENT ? 0 : errmsg_set_errno(err, -1, "cannot open %.300s", file);
    }
    const ssize_t count = read(fd, text, sizeof(text));
    (void)close(fd); /* The file was only read. */
    struct slice content = slice_from(text, count > 0 ? (size_t)count : 0);

    /* The file may have been written by hand. */
    if (text_read(&content, NULL) != TEXT_OK || !uuid_parse(text_trim(content), id)) {
        return errmsg_set(err, -1,
                          "%.300s does not contain a node ID; restore the file, or for a server "
                          "see docs/how-to/recovery.md#recover-a-server-that-lost-its-data",
                          file);
    }
    return 0;
}

/* Returns whether to continue after failing to read or save the node ID, and logs a warning if
 * so. */
static bool process_goes_on(bool must_keep, const struct errmsg *err)
{
    if (!must_keep) {
        log_write(LOG_WARN, "agent", "the node ID may change after a restart: %s", err->text);
    }
    return !must_keep;
}

int process_choose_node_id(const char *data_dir, const char *configured, bool must_keep,
                           struct uuid *id, bool *has_run, struct errmsg *err)
{
    struct uuid persisted = {{0}};

    if (data_dir != NULL && process_read_node_id(data_dir, &persisted, err) != 0 &&
        !process_goes_on(must_keep, err)) {
        return -1;
    }
    *has_run = !uuid_is_zero(&persisted);
    if (configured != NULL) {
        const bool parsed = uuid_parse(slice_from_text(configured), id);
        assert(parsed); /* The configuration was validated earlier. */
    } else {
        *id = *has_run ? persisted : random_uuid();
    }
    if (data_dir != NULL && !uuid_equal(&persisted, id)) {
        if (process_write_file(data_dir, "node-id", uuid_text(id).text, err) != 0 &&
            !process_goes_on(must_keep, err)) {
            return -1;
        }
    }
    return 0;
}

/* --- the sequence of writes --- */

/* The file has the node ID, the source and the start, in the binary form of buffer.h. */
#define SEQUENCE_FILE "sequence"

void process_next_sequence(const char *data_dir, const struct uuid *node_id, struct uuid *source,
                           uint64_t *start)
{
    struct buffer content = {0};
    char path[4096];

    *source = random_uuid();
    /* The clock advances the start if the disk is full or was reverted, and the file does so if the
     * clock was set back. */
    *start = wall_now_ms();
    if (data_dir == NULL) {
        return;
    }
    (void)snprintf(path, sizeof(path), "%s/" SEQUENCE_FILE, data_dir);
    (void)file_read(path, sizeof(path), &content); /* A missing file reads as a malformed one. */
    struct reader reader = reader_from(buffer_slice(&content));
    const struct uuid owner = reader_uuid(&reader);
    const struct uuid saved_source = reader_uuid(&reader);
    const uint64_t saved_start = reader_u64(&reader);

    if (!reader.failed && uuid_equal(&owner, node_id)) {
        *source = saved_source;
        *start = max_u64(*start, saved_start + 1);
    }
    buffer_clear(&content);
    buffer_append(&content, node_id->bytes, UUID_BYTES);
    buffer_append(&content, source->bytes, UUID_BYTES);
    buffer_put_u64(&content, *start);
    /* Only a new source is worth a sync, which delays the start on a slow disk. */
    (void)file_replace(data_dir, SEQUENCE_FILE, buffer_slice(&content), reader.failed);
    buffer_deinit(&content);
}

/* --- the pid file --- */

int process_write_pid_file(const char *path, struct errmsg *err)
{
    FILE *file = fopen(path, "we");

    if (file == NULL) {
        return errmsg_set_errno(err, -1, "cannot create pid file %.300s", path);
    }
    const bool written = fprintf(file, "%ld", (long)getpid()) > 0;
    if (fclose(file) != 0 || !written) {
        return errmsg_set_errno(err, -1, "cannot write pid file %.300s", path);
    }
    return 0;
}

/* --- the shutdown guard --- */

/* While the components stop, the event loop is either not running or waiting for a worker. A hung
 * disk can block it forever. A separate guard thread therefore handles signals and enforces a
 * deadline. The values below are the bytes that the guard thread receives through a pipe. */
enum { GUARD_SIGNAL = 1, GUARD_DONE };

/* The state of the thread that supervises shutdown. It is global, so that the signal handler can
 * reach it. */
static struct {
    pthread_t thread;
    int read_fd, write_fd;
    void (*on_signal)(void *context);
    void *context;
} process_guard = {.read_fd = -1, .write_fd = -1};

static void process_guard_notify(char what)
{
    const int error = errno;
    const ssize_t written = write(process_guard.write_fd, &what, 1);

    /* A failed write is harmless: if the pipe is full, the guard thread is being woken anyway. */
    (void)written;
    errno = error;
}

static void process_guard_on_signal(int signal_number)
{
    (void)signal_number;
    process_guard_notify(GUARD_SIGNAL);
}

static void *process_guard_run(void *context)
{
    const uint64_t end_ms = uv_hrtime() / NS_PER_MS + PROCESS_STOP_MS_MAX;
    struct pollfd notification = {.fd = process_guard.read_fd, .events = POLLIN};
    char what = 0;

    (void)context;
    while (what != GUARD_DONE) {
        const uint64_t now_ms = uv_hrtime() / NS_PER_MS;

        if (now_ms >= end_ms) {
            log_write(
                LOG_ERROR, "agent",
                "shutdown did not finish in %d ms, exiting immediately; check for a hung disk",
                PROCESS_STOP_MS_MAX);
            log_flush();
            _exit(1); /* Exit without further cleanup, as the process does on a second SIGTERM. */
        }
        if (poll(&notification, 1, (int)(end_ms - now_ms)) == 1 &&
            read(notification.fd, &what, 1) == 1 && what == GUARD_SIGNAL) {
            process_guard.on_signal(process_guard.context);
        }
    }
    return NULL;
}

bool process_guard_start(void (*on_signal)(void *context), void *context)
{
    struct sigaction action = {.sa_handler = process_guard_on_signal, .sa_flags = SA_RESTART};
    int fds[2];

    if (pipe2(fds, O_CLOEXEC) != 0) {
        log_write(LOG_WARN, "agent", "shutting down without a timeout: cannot create a pipe: %s",
                  strerror(errno));
        return false;
    }
    /* The pipe is never closed, because the signal handler may write to it at any time. */
    process_guard.read_fd = fds[0];
    process_guard.write_fd = fds[1];
    process_guard.on_signal = on_signal;
    process_guard.context = context;
    if (pthread_create(&process_guard.thread, NULL, process_guard_run, NULL) != 0) {
        log_write(LOG_WARN, "agent", "shutting down without a timeout: cannot start a thread");
        return false;
    }
    (void)sigaction(SIGTERM, &action, NULL); /* Cannot fail for SIGTERM or SIGINT. */
    (void)sigaction(SIGINT, &action, NULL);
    return true;
}

void process_guard_end(void)
{
    process_guard_notify(GUARD_DONE);
    /* Cannot fail: the thread exists and is about to exit. */
    (void)pthread_join(process_guard.thread, NULL);
}

void process_keep_secrets(void)
{
    /* Neither call can fail with these arguments. Both are needed, because RLIMIT_CORE does not
     * prevent a core dump to a pipe. */
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    (void)prctl(PR_SET_DUMPABLE, 0);
}
