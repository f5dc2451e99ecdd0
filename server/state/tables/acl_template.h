#ifndef SERVER_STATE_TABLES_ACL_TEMPLATE_H
#define SERVER_STATE_TABLES_ACL_TEMPLATE_H

/* The sets of ACL rules that are built in: the templated policies of Consul 1.17 and later. Service
 * and node identities grant the rules of two of these templates. */

#include "kv/acl/caller.h"

#define ACL_TEMPLATE_SERVICE "builtin/service"
#define ACL_TEMPLATE_NODE "builtin/node"

enum { ACL_TEMPLATE_RULES_MAX = 4 }; /* Maximum number of rules in one template. */

struct acl_template {
    const char *name;
    const char *description;
    bool has_variable; /* The rules contain a name that the token or role supplies. */
    struct acl_template_rule {
        enum caller_resource resource;
        enum caller_access access; /* 0 marks an unused element. */
        /* The rule applies to the variable followed by this text. If NULL, it applies to all
         * names. */
        const char *suffix;
    } rules[ACL_TEMPLATE_RULES_MAX];
};

/* All templates, sorted by name. The last element's name is NULL. */
extern const struct acl_template acl_templates[];

/* Returns the template with this name, or NULL if there is none. */
const struct acl_template *acl_template_find(struct slice name);
/* Appends the template's rules for the name `variable`, encoded by permissions_put_rule. Sets
 * out->failed if memory runs out. */
void acl_template_compile(struct buffer *out, const struct acl_template *template,
                          struct slice variable);
/* Like acl_template_compile, but appends the rules in the policy language. */
void acl_template_render(struct buffer *out, const struct acl_template *template,
                         struct slice variable);

#endif
