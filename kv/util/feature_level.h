#ifndef KV_UTIL_FEATURE_LEVEL_H
#define KV_UTIL_FEATURE_LEVEL_H

/* The feature levels of a cluster. A level names everything that the servers of one release can
 * apply and read. The cluster's level is stored in the Raft log, and rises only when all servers
 * support the next one (docs/internals/feature-level.md). The numbers appear in files, messages and
 * the configuration. */

enum feature_level {
    /* Levels 4 and 5 remain only as the version bytes of the commands that they introduced. A log
     * also has level 4 until its first COMMAND_FEATURE_LEVEL. */
    FEATURE_LEVEL_0_4 = 4,
    FEATURE_LEVEL_0_5 = 5,
    FEATURE_LEVEL_0_6 = 6, /* Version 0.7.0 has this level too. */
    FEATURE_LEVEL_0_8 = 7,
    FEATURE_LEVEL_0_9 = 8,
    FEATURE_LEVEL_1_0 = 9,
    FEATURE_LEVEL_1_3 = 10,
    FEATURE_LEVEL_1_4 = 11,
    /* The lowest level whose entries this version can apply. The last release can send a server
     * such entries, although the cluster has long had a higher level. */
    FEATURE_LEVEL_REPLAY_MIN = FEATURE_LEVEL_0_6,
    /* The lowest level that a data directory or feature_level_max may name. */
    FEATURE_LEVEL_STORED_MIN = FEATURE_LEVEL_0_9,
    /* The level of the oldest program in a site. A leader raises a lower level to it at once. */
    FEATURE_LEVEL_MIN = FEATURE_LEVEL_1_3,
    FEATURE_LEVEL_MAX = FEATURE_LEVEL_1_4, /* The highest level that this version supports. */
};

/* Returns the higher of two levels. */
static inline enum feature_level feature_level_higher(enum feature_level a, enum feature_level b)
{
    return a > b ? a : b;
}

#endif
