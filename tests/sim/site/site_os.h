#ifndef TESTS_SIM_SITE_SITE_OS_H
#define TESTS_SIM_SITE_SITE_OS_H

/* The simulated operating system on which the site simulator runs unmodified agents: hosts,
 * processes, threads, a clock, sockets and disks. All threads are coroutines of one real thread. A
 * *step* runs one thread until it blocks, or delivers one packet. Running out of memory or
 * descriptors aborts the run. */

#include <netinet/in.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "kv/util/slice.h"

/* Defines a replacement for a function that the agent calls. tests/CMakeLists.txt finds these
 * definitions and passes their names to the linker's --wrap. REAL(name) is the original. */
#define WRAP(type, name, parameters)                                                               \
    type __real_##name parameters;                                                                 \
    type __wrap_##name parameters;                                                                 \
    type __wrap_##name parameters
#define REAL(name) __real_##name

#define US UINT64_C(1000) /* All times are in nanoseconds. */
#define MS (1000 * US)
#define SECOND (1000 * MS)
#define NEVER UINT64_MAX

/* Sets of the first HOSTS_MAX hosts fit into a bit mask. The other hosts form the crowd, which only
 * site_crowd.c starts. */
enum { HOSTS_MAX = 14, CROWD_HOSTS = 100, ALL_HOSTS = HOSTS_MAX + CROWD_HOSTS };
enum { PORT_SERVER = 8300, PORT_GOSSIP = 8301, PORT_HTTP = 8500, PORT_DNS = 8600 };
enum { PORT_REST = 8008 /* Patroni's REST API */ };

/* The kinds of traffic that a partition can block. */
enum traffic { TRAFFIC_SERVER = 1, TRAFFIC_GOSSIP = 2, TRAFFIC_ALL = 3 };

struct host {
    char name[8];
    char address[16];
    unsigned address_number; /* from 0; equal to `index`, unless hosts have exchanged addresses */
    unsigned index;
    bool off; /* The host has no power, so it does not even reset connections. */
    bool disk_full;
    bool disk_hangs;          /* Syncs block. */
    bool disk_fails;          /* Syncs fail with EIO. */
    bool disk_frozen;         /* Syncs and all other writes block. */
    uint64_t sync_time;       /* If not 0, each sync takes up to this long. */
    uint64_t disk_bytes;      /* If not 0, the size of a small volume that holds `directory`. */
    char directory[64];       /* the agent's data directory */
    size_t log_backlog_bytes; /* These bytes seem to wait for the disk, besides the real ones. */
    bool commits_fail;        /* The store cannot commit, although the disk reports free space. */
    /* For each other host, the kinds of traffic (an enum traffic mask) that cannot pass between it
     * and this host. */
    unsigned blocked[ALL_HOSTS];
    bool committed; /* A store transaction has been committed during this step. */
    uint16_t last_port;
};

struct process {
    struct host *host;
    bool dead;
    uint64_t stopped_until; /* No thread runs before this time, as after SIGSTOP. */
    struct loop *loop;      /* the event loop; see site_uv.c */
};

struct thread;

extern struct host hosts[ALL_HOSTS];
extern uint64_t now;

/* --- site_kernel.c --- */

/* Seeds the random generator of the kernel, which decides all delays and feeds getrandom. */
void kernel_seed(uint64_t seed);
/* Advances the generator `state` and returns a number from `low` to `high`, inclusive. */
uint64_t random_from(uint64_t *state, uint64_t low, uint64_t high);
/* Returns a number from `low` to `high`, inclusive, from the kernel's generator. */
uint64_t kernel_random(uint64_t low, uint64_t high);
/* Returns zeroed memory, which the caller may free. */
void *allocate(size_t bytes);
/* Schedules `call` to run at the simulated time `due`. It runs outside any thread and must not
 * block. */
void kernel_at(uint64_t due, void (*call)(void *context), void *context);
/* Advances the simulation by one step: runs the next thread until it blocks, or runs the next
 * kernel_at callback. Returns the thread's process, or NULL for a callback. */
struct process *kernel_step(void);

/* Creates a process whose first thread runs `body`. The process ends when `body` returns. Its
 * memory stays valid until the end of the run. */
struct process *process_start(struct host *host, void (*body)(void *context), void *context);
/* Ends a process as SIGKILL does. Accepts NULL. Does not return if the caller belongs to it. */
void process_kill(struct process *process);
/* Returns the running process, or NULL outside any thread. */
struct process *process_current(void);

/* Starts another thread in the running process. */
struct thread *thread_start(void (*body)(void *context), void *context);
/* Returns the running thread, or NULL. */
struct thread *thread_current(void);
/* Blocks the running thread until `deadline` or until thread_wake is called for it. As with a
 * condition variable, the caller must then recheck what it is waiting for. */
void thread_wait(uint64_t deadline);
/* Preserves `size` bytes at `data` across the running thread's waits, until the next call. This is
 * needed for a static read buffer, which all simulated processes share. Other memory is ignored. */
void thread_keep(char *data, size_t size);
/* Ends a thread's thread_wait. Accepts NULL. */
void thread_wake(struct thread *thread);
/* Blocks for the whole of `duration`. */
void thread_sleep(uint64_t duration);

/* --- site_net.c. Functions that return int report errors as negative errno values. --- */

/* Returns whether `traffic` can pass between two hosts now. */
bool net_passes(const struct host *a, const struct host *b, enum traffic traffic);
/* Gives the host and its open sockets an address. Each number below ALL_HOSTS must belong to one
 * host. */
void net_set_address(struct host *host, unsigned number);
/* Returns the host that has the IPv4 address `ip`, which is in host byte order, or NULL. */
struct host *net_host(uint32_t ip);
/* Returns a port's address on `host`, or on the loopback interface if `host` is NULL. */
struct sockaddr_in net_address(const struct host *host, uint16_t port);
/* Opens a socket of `process` with the type SOCK_STREAM or SOCK_DGRAM. Returns its descriptor. */
int net_open(struct process *process, int type);
/* These behave like the system calls of the same names on a non-blocking socket. */
int net_bind(int fd, const struct sockaddr_in *address);
void net_listen(int fd);
int net_accept(int fd);
void net_connect(int fd, const struct sockaddr_in *address);
ssize_t net_read(int fd, void *out, size_t bytes);
ssize_t net_write(int fd, struct slice data);
void net_send_to(int fd, const struct sockaddr_in *address, struct slice data);
ssize_t net_receive_from(int fd, void *out, size_t bytes, struct sockaddr_in *from);
void net_close(int fd);
/* Returns 0 once net_connect has succeeded, -EAGAIN while it is in progress, or its error. */
int net_connected(int fd);
/* Returns the socket's own address, or that of its peer. */
struct sockaddr_in net_name(int fd, bool peer);
/* Makes an idle connection probe its peer at this interval. */
void net_keep_alive(int fd, uint64_t interval);
/* Returns true if a read from `fd` would not block. Otherwise arranges for the running thread to be
 * woken when the descriptor's state changes. If `fd` is a timer that expires before `*deadline`,
 * lowers `*deadline` to that time. */
bool net_readable(int fd, uint64_t *deadline);
/* Resets the other hosts' ends of all connections with `host`, as a firewall can. */
void net_reset_peers(const struct host *host);
/* Closes all descriptors of a process. */
void net_close_all(const struct process *process);
/* Returns a bit mask of the hosts to whose server port `process` is connected. Sets `*stalled` if
 * one of these connections is broken or is waiting for a retransmission. */
unsigned net_servers_of(const struct process *process, bool *stalled);
/* Returns true if any open connection to a server port is waiting for a retransmission. */
bool net_server_port_backs_off(void);
/* Returns a bit mask of the servers to which `process` has a connection that only stream repair
 * keeps working. Both ends of such a connection are open, and only the server port is blocked. */
unsigned net_repaired_servers_of(const struct process *process);

/* --- site_disk.c --- */

/* Returns the longest time that a write to the host's disk can take: 0 for a normal disk, and NEVER
 * for one that is stalled. */
uint64_t disk_delay(const struct host *host);
/* Prepares a write of `bytes` bytes at `offset` in the file `fd`. Blocks while the disk of the
 * running process is frozen. Returns true, and sets errno to ENOSPC, if the write must fail because
 * that disk is full. */
bool disk_refuses(int fd, off_t offset, size_t bytes);
/* These functions keep track of the writes that a host has not synced, and revert them. */
void power_before_write(const struct host *host, int fd, off_t offset, size_t bytes);
void power_synced(int fd);
void power_fail(const struct host *host);

/* --- site_uv.c --- */

/* Delivers a signal to the handler that the process has installed through libuv, if any. */
void loop_signal(struct process *process, int number);

#endif
