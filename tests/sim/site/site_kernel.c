/* The scheduler, the clock and the random numbers of the site simulator, and the POSIX threads that
 * it implements as coroutines. */

#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <ucontext.h>

#include "kv/util/buffer.h"
#include "kv/util/splitmix.h"
#include "tests/sim/site/site_os.h"

enum { STACK_BYTES = 4 << 20, GUARD_BYTES = 64 << 10, EVENTS_MAX = 1 << 18 };

#define WALL_CLOCK_START (UINT64_C(1700000000) * SECOND)

struct thread {
    struct thread *next; /* in `threads` or `spare_threads` */
    struct process *process;
    ucontext_t registers;
    char *stack;
    void (*body)(void *context);
    void *context;
    bool first; /* This is the main thread: its process ends when it returns. */
    bool done;
    uint64_t due;
    /* The ticket of the queued event that will resume this thread. Events for the thread that carry
     * another ticket are obsolete and are ignored. */
    uint64_t ticket;
    const void *awaited; /* the condition variable or thread that it waits for */
    char *kept;          /* see thread_keep */
    size_t kept_size;
};

struct event {
    uint64_t due;
    uint64_t ticket;             /* orders events that are due at the same time */
    void (*call)(void *context); /* NULL if `context` is a thread to resume */
    void *context;
};

struct host hosts[ALL_HOSTS];
uint64_t now = 1000 * SECOND;

static struct event events[EVENTS_MAX]; /* a binary heap */
static size_t event_count;
static uint64_t last_ticket;
static uint64_t generator;
static ucontext_t scheduler;
static struct thread *running, *threads, *spare_threads;

/* --- random numbers and memory --- */

void kernel_seed(uint64_t seed)
{
    generator = seed;
}

uint64_t random_from(uint64_t *state, uint64_t low, uint64_t high)
{
    return low + splitmix_next(state) % (high - low + 1);
}

uint64_t kernel_random(uint64_t low, uint64_t high)
{
    return random_from(&generator, low, high);
}

WRAP(ssize_t, getrandom, (void *out, size_t bytes, unsigned flags))
{
    (void)flags;
    for (size_t i = 0; i < bytes; i++) {
        ((uint8_t *)out)[i] = (uint8_t)kernel_random(0, UINT8_MAX);
    }
    return (ssize_t)bytes;
}

void *allocate(size_t bytes)
{
    void *memory = calloc(1, bytes);

    assert(memory != NULL);
    return memory;
}

/* --- events --- */

static bool event_before(const struct event *a, const struct event *b)
{
    return a->due != b->due ? a->due < b->due : a->ticket < b->ticket;
}

void kernel_at(uint64_t due, void (*call)(void *context), void *context)
{
    const struct event event = {due, ++last_ticket, call, context};
    size_t at = event_count++;

    assert(at < EVENTS_MAX);
    for (; at > 0 && event_before(&event, &events[(at - 1) / 2]); at = (at - 1) / 2) {
        events[at] = events[(at - 1) / 2];
    }
    events[at] = event;
}

static struct event event_take(void)
{
    assert(event_count > 0);
    const struct event first = events[0], last = events[--event_count];
    size_t at = 0;

    for (size_t child = 1; child < event_count; at = child, child = 2 * at + 1) {
        child += child + 1 < event_count && event_before(&events[child + 1], &events[child]);
        if (!event_before(&events[child], &last)) {
            break;
        }
        events[at] = events[child];
    }
    events[at] = last;
    return first;
}

/* --- threads and processes --- */

static void thread_schedule(struct thread *thread, uint64_t due)
{
    thread->due = due;
    thread->ticket = 0;
    if (due != NEVER) {
        kernel_at(due, NULL, thread);
        thread->ticket = last_ticket;
    }
}

/* Returns a random scheduling delay for a thread. The delay varies the order in which threads run,
 * and makes simulated time advance even in a busy loop. */
static uint64_t thread_latency(void)
{
    return kernel_random(10 * US, 100 * US);
}

void thread_wake(struct thread *thread)
{
    if (thread != NULL && thread != running && !thread->done) {
        const uint64_t due = now + thread_latency();

        if (due < thread->due) {
            thread_schedule(thread, due);
        }
    }
}

static void thread_wake_all(const void *awaited)
{
    for (struct thread *thread = threads; thread != NULL; thread = thread->next) {
        if (thread->awaited == awaited) {
            thread_wake(thread);
        }
    }
}

void thread_keep(char *data, size_t size)
{
    extern char edata[], end[]; /* The bounds of the zero-initialized variables; see end(3). */
    const bool is_static = (uintptr_t)data >= (uintptr_t)edata && (uintptr_t)data < (uintptr_t)end;

    running->kept = data;
    running->kept_size = is_static ? size : 0;
}

void thread_wait(uint64_t deadline)
{
    struct buffer copy = {0};

    assert(running != NULL);
    if (running->kept_size > 0) {
        buffer_append(&copy, running->kept, running->kept_size);
    }
    thread_schedule(
        running, deadline == NEVER ? NEVER : (deadline > now ? deadline : now) + thread_latency());
    (void)swapcontext(&running->registers, &scheduler);
    if (copy.size > 0) {
        memcpy(running->kept, copy.data, copy.size);
        buffer_deinit(&copy);
    }
}

void thread_sleep(uint64_t duration)
{
    for (const uint64_t end = now + duration; now < end;) {
        thread_wait(end);
    }
}

static void thread_main(void)
{
    running->body(running->context);
    if (running->first) {
        process_kill(running->process);
    }
    running->done = true;
    thread_wake_all(running);
    thread_wait(NEVER);
}

static char *stack_new(void)
{
    if (spare_threads != NULL) {
        char *stack = spare_threads->stack;

        spare_threads = spare_threads->next;
        return stack;
    }
    char *stack = mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_STACK, -1, 0);

    assert(stack != MAP_FAILED);
    (void)mprotect(stack, GUARD_BYTES, PROT_NONE);
    return stack;
}

static void thread_prepare(struct thread *thread)
{
    (void)getcontext(&thread->registers);
    thread->registers.uc_stack = (stack_t){.ss_sp = thread->stack, .ss_size = STACK_BYTES};
    makecontext(&thread->registers, thread_main, 0);
}

static struct thread *thread_new(struct process *process, void (*body)(void *), void *context)
{
    struct thread *thread = allocate(sizeof(*thread));

    thread->process = process;
    thread->body = body;
    thread->context = context;
    thread->stack = stack_new();
    thread->next = threads;
    threads = thread;
    thread_prepare(thread);
    thread_schedule(thread, now + thread_latency());
    return thread;
}

/* Makes the stack of a finished thread available for reuse. The struct itself is not freed, because
 * sockets may still point to it. */
static void thread_retire(struct thread *thread)
{
    struct thread **link = &threads;

    while (*link != thread) {
        link = &(*link)->next;
    }
    *link = thread->next;
    thread->next = spare_threads;
    spare_threads = thread;
}

struct thread *thread_start(void (*body)(void *context), void *context)
{
    return thread_new(running->process, body, context);
}

struct thread *thread_current(void)
{
    return running;
}

struct process *process_current(void)
{
    return running == NULL ? NULL : running->process;
}

struct process *process_start(struct host *host, void (*body)(void *context), void *context)
{
    struct process *process = allocate(sizeof(*process));

    process->host = host;
    thread_new(process, body, context)->first = true;
    return process;
}

void process_kill(struct process *process)
{
    if (process == NULL || process->dead) {
        return;
    }
    process->dead = true;
    net_close_all(process);
    if (process == process_current()) {
        thread_wait(NEVER);
    }
}

struct process *kernel_step(void)
{
    for (;;) {
        const struct event event = event_take();
        struct thread *thread = event.context;

        if (event.call != NULL) {
            now = event.due;
            event.call(event.context);
            return NULL;
        }
        if (event.ticket != thread->ticket || thread->process->dead) {
            continue;
        }
        if (event.due < thread->process->stopped_until) {
            thread_schedule(thread, thread->process->stopped_until);
            continue;
        }
        now = event.due;
        running = thread;
        (void)swapcontext(&scheduler, &thread->registers);
        running = NULL;
        if (thread->done) {
            thread_retire(thread);
        }
        return thread->process;
    }
}

WRAP(void, _exit, (int status))
{
    if (running == NULL) {
        REAL(_exit)(status);
    }
    process_kill(running->process);
    abort();
}

/* --- POSIX threads. Mutexes stay real, because no thread blocks while it holds one. --- */

struct posix_start {
    void *(*body)(void *context);
    void *context;
};

static void posix_main(void *context)
{
    const struct posix_start start = *(struct posix_start *)context;

    free(context);
    (void)start.body(start.context);
}

WRAP(int, pthread_create,
     (pthread_t * out, const pthread_attr_t *attributes, void *(*body)(void *), void *context))
{
    struct posix_start *start = allocate(sizeof(*start));

    (void)attributes;
    *start = (struct posix_start){body, context};
    *out = (pthread_t)thread_start(posix_main, start);
    return 0;
}

WRAP(pthread_t, pthread_self, (void))
{
    return (pthread_t)running;
}

static void thread_await(const void *awaited, uint64_t deadline)
{
    running->awaited = awaited;
    thread_wait(deadline);
    running->awaited = NULL;
}

WRAP(int, pthread_join, (pthread_t id, void **result))
{
    const struct thread *thread = (const struct thread *)id;

    assert(result == NULL);
    while (!thread->done) {
        thread_await(thread, NEVER);
    }
    return 0;
}

static uint64_t time_from(const struct timespec *time)
{
    return (uint64_t)time->tv_sec * SECOND + (uint64_t)time->tv_nsec;
}

static int condition_wait(pthread_cond_t *condition, pthread_mutex_t *mutex, uint64_t deadline)
{
    (void)pthread_mutex_unlock(mutex);
    thread_await(condition, deadline);
    (void)pthread_mutex_lock(mutex);
    return now >= deadline ? ETIMEDOUT : 0;
}

WRAP(int, pthread_cond_wait, (pthread_cond_t * condition, pthread_mutex_t *mutex))
{
    return condition_wait(condition, mutex, NEVER);
}

WRAP(int, pthread_cond_timedwait,
     (pthread_cond_t * condition, pthread_mutex_t *mutex, const struct timespec *until))
{
    return condition_wait(condition, mutex, time_from(until));
}

WRAP(int, pthread_cond_signal, (pthread_cond_t * condition))
{
    thread_wake_all(condition);
    return 0;
}

/* --- clocks. All hosts have the same time. --- */

WRAP(int, clock_gettime, (clockid_t clock, struct timespec *out))
{
    const uint64_t time = clock == CLOCK_REALTIME ? WALL_CLOCK_START + now : now;

    *out = (struct timespec){(time_t)(time / SECOND), (long)(time % SECOND)};
    return 0;
}

WRAP(time_t, time, (time_t *out))
{
    assert(out == NULL);
    return (time_t)((WALL_CLOCK_START + now) / SECOND);
}

WRAP(int, nanosleep, (const struct timespec *duration, struct timespec *left))
{
    (void)left;
    thread_sleep(time_from(duration));
    return 0;
}
