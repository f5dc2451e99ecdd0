#ifndef SERVER_CLUSTER_FORWARD_UPSTREAM_ADVICE_H
#define SERVER_CLUSTER_FORWARD_UPSTREAM_ADVICE_H

/* Says what to do when a running agent cannot get an answer from the servers. The commands and the
 * web UI show the same texts. */

/* Both texts are static. */
struct upstream_advice {
    const char *reason; /* It replaces the agent's error. NULL unless that names a special cause. */
    const char *text;
};

/* `error` is the agent's response to the request, or NULL if none has arrived. */
struct upstream_advice upstream_advise(const char *error);

#endif
