/* Events, and queues of them. A call without an event waits until it is done.
 *
 * A call with an event returns 0, and completes the event with its result in ev_error, also if its arguments are refused.
 * It returns an error itself only before daos_init, if the event is invalid or busy, or if a dfs_ call has no open file or no
 * d_sg_list_t. Nothing is queued then, and an idle event has that error in ev_error.
 *
 * Over a network, a request may wait to share a send with later ones, but only while finished events wait in its event's queue.
 * It leaves at the latest when the last of those is taken out. */
#ifndef DAOS_EVENT_H
#define DAOS_EVENT_H

#include <stdbool.h>
#include <daos_types.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Destroy the queue although it has events: those under way are waited for, and forgotten. */
#define DAOS_EQ_DESTROY_FORCE 1

int
daos_eq_create(daos_handle_t *eqh);

/* -DER_BUSY if there are events under way, or done and not taken out. */
int
daos_eq_destroy(daos_handle_t eqh, int flags);

/* Moves everything forward and takes out events that are done: at most nevents, the number is returned. Waits for the first as long
 * as timeout says (microseconds, DAOS_EQ_WAIT, DAOS_EQ_NOWAIT); with wait_running no longer than something is under way. */
int
daos_eq_poll(daos_handle_t eqh, int wait_running, int64_t timeout, unsigned int nevents,
	     daos_event_t **events);

typedef enum {
	/* Done, and not taken out. */
	DAOS_EQR_COMPLETED = 1,
	/* Under way. */
	DAOS_EQR_WAITING   = 2,
	DAOS_EQR_ALL	   = 3
} daos_eq_query_t;

/* Lists at most nevents such events, and returns their number. Without events it counts all. Nothing moves forward. */
int
daos_eq_query(daos_handle_t eqh, daos_eq_query_t query, unsigned int nevents, daos_event_t **events);

/* Makes an event ready for a call. Without a queue it is waited for with daos_event_test. parent has to be NULL. */
int
daos_event_init(daos_event_t *ev, daos_handle_t eqh, daos_event_t *parent);

/* -DER_BUSY if it is under way. It may be used again afterwards. */
int
daos_event_fini(daos_event_t *ev);

/* No call is ever cut short: wait for the event as usual. It has the call's true result. */
int
daos_event_abort(daos_event_t *ev);

/* Whether the event is done, or was never launched; waits for that as long as timeout says. */
int
daos_event_test(struct daos_event *ev, int64_t timeout, bool *flag);

#ifdef __cplusplus
}
#endif

#endif
