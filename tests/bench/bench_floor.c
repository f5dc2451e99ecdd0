/* A baseline for tests/bench/site-workloads. Five processes make only the system calls that five
 * servers cannot avoid, over loopback TCP. They parse, checksum and store nothing, have no timers,
 * and overwrite log files whose blocks already exist. Like a server, each syncs on a second thread,
 * because a hung disk must not stop the heartbeats.
 *
 *     bench_floor write|read|idle BYTES COUNT PAUSE_US DIRECTORY
 *
 * The program performs COUNT operations of BYTES each, and prints the five processes' CPU time per
 * operation in microseconds. The client is a sixth process and is not counted.
 *
 * write  A follower forwards the data to the leader. The leader and two followers sync it, and the
 *        leader announces the commit to those two. The other two get the data with its commit.
 * read   A follower asks the leader for the commit index, and then sends the data.
 * idle   The leader exchanges a heartbeat with every follower. */

#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { SERVERS = 5, LEADER = 0, RELAY = 1, QUORUM = 3, SMALL_BYTES = 100, BYTES_MAX = 1 << 20 };

struct connection {
    int near, far;
};

static enum { WRITE, READ, IDLE } mode;
static char data[BYTES_MAX];
static size_t bytes;
/* Element i connects follower i with the leader. The leader's own connects the client with RELAY.
 * The servers that respond hold the far ends. */
static struct connection connections[SERVERS];
static int log_fd;
static sem_t queued, synced;

static struct connection connect_pair(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof(address);
    const int listener = socket(AF_INET, SOCK_STREAM, 0);
    struct connection pair = {.near = socket(AF_INET, SOCK_STREAM, 0)};
    const int on = 1;

    if (bind(listener, (struct sockaddr *)&address, size) != 0 || listen(listener, 1) != 0 ||
        getsockname(listener, (struct sockaddr *)&address, &size) != 0 ||
        connect(pair.near, (struct sockaddr *)&address, size) != 0 ||
        (pair.far = accept(listener, NULL, NULL)) < 0 ||
        setsockopt(pair.near, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)) != 0 ||
        setsockopt(pair.far, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)) != 0) {
        err(1, "cannot connect over the loopback interface");
    }
    (void)close(listener);
    return pair;
}

static void put(int fd, size_t size)
{
    if (write(fd, data, size) != (ssize_t)size) {
        err(1, "write");
    }
}

static void get(int fd, size_t size)
{
    if (recv(fd, data, size, MSG_WAITALL) != (ssize_t)size) {
        err(1, "recv");
    }
}

static void *write_log(void *unused)
{
    while (sem_wait(&queued) == 0) {
        put(log_fd, bytes);
        if (fdatasync(log_fd) != 0) {
            err(1, "fdatasync");
        }
        (void)sem_post(&synced);
    }
    return unused;
}

static void sync_entry(void)
{
    if (sem_post(&queued) != 0 || sem_wait(&synced) != 0) {
        err(1, "cannot wait for the log writer");
    }
}

static void lead(void)
{
    get(connections[RELAY].near, mode == WRITE ? bytes : SMALL_BYTES);
    if (mode == READ) {
        put(connections[RELAY].near, SMALL_BYTES);
        return;
    }
    for (int i = 1; i < QUORUM; i++) {
        put(connections[i].near, bytes);
    }
    sync_entry();
    for (int i = 1; i < QUORUM; i++) {
        get(connections[i].near, SMALL_BYTES);
    }
    for (int i = 1; i < SERVERS; i++) {
        put(connections[i].near, i < QUORUM ? SMALL_BYTES : bytes);
    }
    for (int i = QUORUM; i < SERVERS; i++) {
        get(connections[i].near, SMALL_BYTES);
    }
}

static void follow(int self)
{
    const int leader = connections[self].far;
    const int client = connections[LEADER].far;

    if (self == RELAY) {
        get(client, mode == WRITE ? bytes : SMALL_BYTES);
        put(leader, mode == WRITE ? bytes : SMALL_BYTES);
    }
    if (mode == WRITE) {
        get(leader, bytes);
        sync_entry();
        put(leader, SMALL_BYTES);
    }
    if (mode == READ || self < QUORUM) {
        get(leader, SMALL_BYTES);
    }
    if (self == RELAY) {
        put(client, mode == WRITE ? SMALL_BYTES : bytes);
    }
}

/* The client's request stands in for the leader's timer. */
static void beat(int self)
{
    const int fd = connections[self].far;

    get(fd, SMALL_BYTES);
    for (int i = 1; i < SERVERS && self == LEADER; i++) {
        put(connections[i].near, SMALL_BYTES);
    }
    for (int i = 1; i < SERVERS && self == LEADER; i++) {
        get(connections[i].near, SMALL_BYTES);
    }
    if (self != LEADER) {
        put(fd, SMALL_BYTES);
    }
}

static pid_t start_server(int self, const char *directory, long count)
{
    log_fd = open(directory, O_TMPFILE | O_WRONLY, 0600);
    for (long i = 0; i < count && mode == WRITE; i++) {
        put(log_fd, bytes);
    }
    if (fsync(log_fd) != 0 || lseek(log_fd, 0, SEEK_SET) != 0) {
        err(1, "cannot create a file in %s", directory);
    }
    const pid_t pid = fork();

    if (pid < 0) {
        err(1, "fork");
    }
    if (pid > 0) {
        return pid;
    }
    pthread_t writer;

    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || sem_init(&queued, 0, 0) != 0 ||
        sem_init(&synced, 0, 0) != 0 || pthread_create(&writer, NULL, write_log, NULL) != 0) {
        errx(1, "cannot start the log writer");
    }
    for (;;) {
        if (mode == IDLE) {
            beat(self);
        } else if (self == LEADER) {
            lead();
        } else {
            follow(self);
        }
    }
}

static void request(useconds_t pause_us)
{
    put(connections[LEADER].near, mode == WRITE ? bytes : SMALL_BYTES);
    if (mode != IDLE) {
        get(connections[LEADER].near, mode == WRITE ? SMALL_BYTES : bytes);
    }
    (void)usleep(pause_us);
}

/* Returns the servers' CPU time, after a pause in which they finish the last operation. */
static double cpu_us(const pid_t *servers)
{
    double total = 0;

    (void)usleep(30000);
    for (int i = 0; i < SERVERS; i++) {
        struct timespec used;
        clockid_t clock;

        if (clock_getcpuclockid(servers[i], &clock) != 0 || clock_gettime(clock, &used) != 0) {
            errx(1, "cannot read the CPU time of server %d", i);
        }
        total += (double)used.tv_sec * 1e6 + (double)used.tv_nsec / 1e3;
    }
    return total;
}

int main(int argc, char **argv)
{
    pid_t servers[SERVERS];

    if (argc != 6 || (bytes = (size_t)atol(argv[2])) > BYTES_MAX || atol(argv[3]) < 1) {
        errx(2, "usage: bench_floor write|read|idle BYTES COUNT PAUSE_US DIRECTORY");
    }
    const long count = atol(argv[3]);

    mode = strcmp(argv[1], "write") == 0 ? WRITE : strcmp(argv[1], "read") == 0 ? READ : IDLE;
    for (int i = 0; i < SERVERS; i++) {
        connections[i] = connect_pair();
    }
    for (int i = 0; i < SERVERS; i++) {
        servers[i] = start_server(i, argv[5], count + 1);
    }
    request(0); /* The first operation pays for page faults. */
    const double before_us = cpu_us(servers);

    for (long i = 0; i < count; i++) {
        request((useconds_t)atol(argv[4]));
    }
    printf("%.1f\n", (cpu_us(servers) - before_us) / (double)count);
    for (int i = 0; i < SERVERS; i++) {
        (void)kill(servers[i], SIGKILL);
        (void)waitpid(servers[i], NULL, 0);
    }
    return 0;
}
