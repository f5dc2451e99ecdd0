/* A model of the age limit on the observation of the fence (docs/reference/early-failover.md),
 * across changes of the Raft leader, resumed terms and restarts of all servers. There are three
 * servers. In each step of time, the leader polls a majority, the primary may renew its session,
 * and the standby's agent may observe the fence.
 *
 * Invariant: when a session ends early, the observation is at most AGE_MAX older than the last
 * renewal, whichever leader has accepted it.
 *
 * Each of these macros makes the model unsafe.
 *   FORGET     A new leader counts only the signs of life that it knows of, as in 0.6.0.
 *   OWN_POLLS  It assumes a sign of life at its own last poll, but ignores those of the others.
 *   SAME_TERM  A leader that resumes its term assumes no sign of life, as in 1.1.0.
 *   RESTART_ARMS After a restart of all servers, the record stands for the observation even if a
 *              sign of life has followed.
 *   LATE_RECORD All servers restart before they could store that the rule is no longer armed. The
 *              manual states this limit. early_failover.pml shows that it loses no commit unless
 *              the fence was removed outside Patroni. */

#define AGE_MAX 2
#define TIME_MAX 6
#define LATER(a, b) ((a) > (b) -> (a) : (b))

byte time, leader;
byte observed, renewed; /* when these really happened last */
byte known;             /* the last renewal that the current leader has accepted */
byte polled[3];         /* when each server last sent or received a poll */
byte former[3];         /* the same, for the former leaders alone */
bool armed;             /* the cluster's record, whose update may fail to be committed */
bool erased;            /* All servers have restarted since the last observation. */

#if defined(FORGET)
#define ALIVE known
#elif defined(OWN_POLLS)
#define ALIVE LATER(known, former[leader])
#else
#define ALIVE LATER(known, LATER(former[leader], former[follower]))
#endif
#ifdef RESTART_ARMS
#define FENCED (erased -> armed : ALIVE <= observed + AGE_MAX)
#else
#define FENCED (erased -> (armed && ALIVE == 0) : ALIVE <= observed + AGE_MAX)
#endif
#ifdef LATE_RECORD
#define STORED true
#else
#define STORED (!armed || renewed <= observed + AGE_MAX)
#endif

active proctype site()
{
    byte follower = 1; /* the server with which the leader has its majority */

    do
    :: d_step { time < TIME_MAX -> time++; polled[leader] = time; polled[follower] = time }
    :: follower = 3 - leader - follower
    :: d_step { observed = time; erased = false }
    :: d_step { polled[leader] == time && polled[follower] == time -> renewed = time; known = time }
    :: armed = FENCED
    /* The follower is elected. Renewals are not in the log, so it may have missed any poll. */
    :: d_step {
        leader = follower; follower = (leader + 1) % 3; known = 0;
        former[0] = polled[0]; former[1] = polled[1]; former[2] = polled[2]
    }
    /* The leader resumes its term, and its timers restart. The others need not notice that. */
#if defined(SAME_TERM)
    :: known = 0
#else
    :: d_step { known = 0; former[leader] = polled[leader] }
#endif
    /* All servers restart, and so does the standby's agent. */
    :: d_step {
        STORED -> erased = true; known = 0;
        polled[0] = 0; polled[1] = 0; polled[2] = 0; former[0] = 0; former[1] = 0; former[2] = 0
    }
    :: d_step { armed && FENCED -> assert(renewed <= observed + AGE_MAX) }
    od
}
