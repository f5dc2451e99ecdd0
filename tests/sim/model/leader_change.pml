/* A model of the age limit on the observation of the fence (docs/internals/early-failover.md),
 * across changes of the Raft leader and resumed terms. There are three servers. In each step of time,
 * the leader polls a majority, the primary may renew its session, and the standby's agent may
 * observe the fence.
 *
 * Invariant: when a session ends early, the observation is at most AGE_MAX older than the last
 * renewal, whichever leader has accepted it.
 *
 * Each of these macros makes the model unsafe.
 *   FORGET     A new leader counts only the signs of life that it knows of, as in 0.6.0.
 *   OWN_POLLS  It assumes a sign of life at its own last poll, but ignores those of the others.
 *   SAME_TERM  A leader that resumes its term assumes no sign of life, as in 1.1.0. */

#define AGE_MAX 2
#define TIME_MAX 6
#define LATER(a, b) ((a) > (b) -> (a) : (b))

byte time, leader;
byte observed, renewed; /* when these really happened last */
byte known;             /* the last renewal that the current leader has accepted */
byte polled[3];         /* when each server last sent or received a poll */
byte former[3];         /* the same, for the former leaders alone */
bool armed;             /* the cluster's record, whose update may fail to be committed */

#if defined(FORGET)
#define ALIVE known
#elif defined(OWN_POLLS)
#define ALIVE LATER(known, former[leader])
#else
#define ALIVE LATER(known, LATER(former[leader], former[follower]))
#endif
#define FENCED (ALIVE <= observed + AGE_MAX)

active proctype site()
{
    byte follower = 1; /* the server with which the leader has its majority */

    do
    :: d_step { time < TIME_MAX -> time++; polled[leader] = time; polled[follower] = time }
    :: follower = 3 - leader - follower
    :: observed = time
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
    :: d_step { armed && FENCED -> assert(renewed <= observed + AGE_MAX) }
    od
}
