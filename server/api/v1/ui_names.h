#ifndef SERVER_API_V1_UI_NAMES_H
#define SERVER_API_V1_UI_NAMES_H

#include "server/api/http/http.h"

/* Handles POST /v1/internal/ui/names. */
void v1_ui_names(struct http_request *request);

#endif
