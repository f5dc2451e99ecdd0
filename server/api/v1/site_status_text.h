#ifndef SERVER_API_V1_SITE_STATUS_TEXT_H
#define SERVER_API_V1_SITE_STATUS_TEXT_H

/* Words the status once, for `proconsul status` and the web UI, which only lay the texts out. The
 * functions read and extend the JSON objects of /v1/operator/status (docs/reference/status.md), and
 * borrow them. If memory runs out, a text is missing. */

#include <jansson.h>
#include <stdint.h>

/* Adds the member Row, with the cells of the cluster's row in the table. `now_ms` is Unix time. */
void site_status_add_row(json_t *cluster, uint64_t now_ms);
/* Adds the member Details, with the labelled lines about the cluster's members and its lock. */
void site_status_add_details(json_t *cluster, uint64_t now_ms);
/* Adds the member Text, which joins the summaries of the problem and of the related ones. */
void site_status_add_problem_text(json_t *problem);

#endif
