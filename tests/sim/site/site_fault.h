#ifndef TESTS_SIM_SITE_SITE_FAULT_H
#define TESTS_SIM_SITE_SITE_FAULT_H

/* Declarations that the files with the simulator's faults share. */

#include "tests/sim/site/site.h"

enum { MIB = 1 << 20, TEXT_BYTES = 256 };

#define LONG_OUTAGE (60 * SECOND)

enum defect { DEFECT_FULL, DEFECT_HANG, DEFECT_CUT_OFF, DEFECT_LEADER_LINK, DEFECTS };

/* --- site_fault.c --- */

uint64_t pick(uint64_t low, uint64_t high);
bool one_in(unsigned count);
/* Returns a random duration for a fault. A short fault ends before anyone notices it, and a long
 * one outlasts Patroni's session. */
uint64_t pick_duration(void);
/* Returns a set of nodes that is not empty, with one bit for each. */
unsigned pick_nodes(void);
/* Returns the primary's node, or the first database if there is no primary. */
struct node *primary_or_first(void);
/* Waits for `duration` while a fault is in effect. Usually also requests a Patroni switchover at a
 * random moment in that time. */
void endure(uint64_t duration);
/* Blocks the TRAFFIC_ bits `traffic` between the set of nodes `side` and all others. */
void block(unsigned side, unsigned traffic);
/* Blocks traffic for `duration`, and then restores it. */
void partition(unsigned side, unsigned traffic, uint64_t duration);
/* Restores `snapshot` as an operator would. In half of the cases, Patroni is put into maintenance
 * mode first; in the others, the operator forgets to do that. */
void restore(const struct buffer *snapshot);
/* Gives a server a defect that leaves it within reach of the client agents, or repairs it. */
void set_defect(struct node *node, enum defect defect, bool on);
void crash_and_restart(void *context);
void transfer_to(const struct node *server);

/* --- site_fault_tolerated.c --- */

/* Waits until the server is a voter, or is none. Returns false after `limit`. */
bool await_voter(const struct node *server, bool votes, uint64_t limit);
/* Each function injects one fault, and returns when it has ended. */
void fault_slow(void);
void fault_lag(void);
void fault_election(void);
void fault_checkpoints(void);
void fault_stall(void);
void fault_frozen(void);
void fault_link(void);
void fault_snapshot(void);
void fault_starve(void);
void fault_star(void);
void fault_small(void);
void fault_fill(void);
void fault_reboot(void);
void fault_replace(void);
void fault_gossip(void);
void fault_isolate(void);

/* --- site_doubt.c --- */

/* Blocks `traffic` between `node` and the other servers, but not with the other hosts. */
void cut_from_servers(const struct node *node, enum traffic traffic);
/* Cuts an application or the primary off from the servers alone, and checks the application's name
 * for the primary. It needs `--rule on` and `--layout dedicated`. */
void fault_doubt(void);

/* --- site_overdue.c --- */

/* Delays the cycles of a healthy primary in several ways, and requires that it keeps its name. It
 * needs the same options as fault_doubt. */
void fault_overdue(void);

/* --- site_crowd.c --- */

/* Adds a hundred agents, and counts their requests to the replicas during an outage of the servers,
 * a failover, and a switchover behind their backs. It needs the same options as fault_doubt. */
void fault_crowd(void);

/* --- site_change.c --- */

/* Changes a host and then a program, and puts the agents into doubt meanwhile. */
void fault_change(void);

/* --- site_names.c --- */

/* Moves the lock of an imitated cluster at random, and compares all listings with a model. */
void fault_names(void);

/* --- site_fleet.c --- */

/* Lets hosts die or leave, and return unchanged, reinstalled or under other names. */
void fault_fleet(void);

/* --- site_size.c --- */

/* Returns the running leader, or NULL. Unlike check_leader, it needs no healthy majority. */
const struct node *running_leader(void);
/* Stops and replaces servers, never more than a minority at once, and requires a leader. */
void fault_size(void);
/* Breaks a minority of the servers, asks for the removal of others, and requires a leader. */
void fault_removal(void);

/* --- site_stutter.c --- */

/* Pauses the leader again and again. The next episode pauses most servers, or whichever leads. */
void fault_stutter(void);

/* --- site_backup.c --- */

/* Changes locks, tokens and MinQuorum around a backup, and checks what its restore keeps. */
void fault_backup(void);

/* --- site_entries.c --- */

/* Lets workers apply entries and restores slowly, and checks which reads pass them. */
void fault_entries(void);

/* --- site_late.c --- */

/* Delays a write until its client has given up, and checks that it does not undo a later one. */
void fault_late(void);

/* --- site_damage.c --- */

/* Restarts any set of servers with damaged logs, and returns when all of them vote again. */
void fault_damage(void);
/* Lets the syncs of any set of servers fail for a while, and returns when all servers vote. */
void fault_errors(void);

#endif
