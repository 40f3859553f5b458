/* SCRIPT. The known scripts are always loaded, and no other can be. */
#include "core/codec/resp_script.h"
#include "object/resp/commands.h"

enum oc_resp_outcome oc_resp_script(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (oc_resp_check_subcommand(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct oc_span what = oc_resp_next(&args);
    struct oc_resp_out *out = oc_resp_reply(c);

    if (oc_resp_is(what, "load")) {
        oc_resp_put_bulk(out, oc_span_str(oc_resp_script_find_text(oc_resp_next(&args))->digest));
        return OC_RESP_SERVED;
    }
    oc_resp_put_number(out, '*', args.left);
    while (args.left > 0) {
        bool known = oc_resp_script_find(oc_resp_next(&args)) != NULL;

        oc_resp_put_number(out, ':', known ? 1 : 0);
    }
    return OC_RESP_SERVED;
}
