/* Transactions: reads and changes of objects that count as if nobody else had worked meanwhile.
 *
 * All reads of a transaction show one moment. Neither they nor conditions see its own changes, which wait in this process until the commit.
 * If somebody changes what it has read, the next read or the commit gives -DER_TX_RESTART, and nothing is changed:
 *
 *	daos_tx_open(coh, &th, 0, NULL);
 *	while ((rc = work(th)) == -DER_TX_RESTART || (rc == 0 && (rc = daos_tx_commit(th, NULL)) == -DER_TX_RESTART))
 *		daos_tx_restart(th, NULL);
 *	daos_tx_close(th, NULL);
 *
 * It holds at most 4,096 reads and changes, and 768 KiB, or one update of up to 16 MiB: more gives -DER_REC2BIG.
 * After a change that has failed it cannot be committed, unless only its condition did not hold. */
#ifndef DAOS_API_H
#define DAOS_API_H

#include <time.h>
#include <daos_types.h>

#ifdef __cplusplus
extern "C" {
#endif

enum {
	DAOS_TF_RDONLY	  = 1 << 0,
	/* The caller keeps its buffers until the commit. They are copied all the same. */
	DAOS_TF_ZERO_COPY = 1 << 1
};

/* Only in a timed container. */
int
daos_tx_open(daos_handle_t coh, daos_handle_t *th, uint64_t flags, daos_event_t *ev);

/* Reads with this handle show the snapshot of that epoch. Without one they give -DER_EP_OLD once the epoch is not kept any more.
 * -DER_INVAL for an epoch of the future. */
int
daos_tx_open_snap(daos_handle_t coh, daos_epoch_t epoch, daos_handle_t *th, daos_event_t *ev);

/* Makes all changes, and returns when they are on media. After an error other than -DER_TX_RESTART all may be made, or none. */
int
daos_tx_commit(daos_handle_t th, daos_event_t *ev);

/* Drops all changes. Further calls with the handle give -DER_NO_PERM, as they do after a commit. */
int
daos_tx_abort(daos_handle_t th, daos_event_t *ev);

/* Drops all changes, and begins anew after a short random pause. */
int
daos_tx_restart(daos_handle_t th, daos_event_t *ev);

int
daos_tx_close(daos_handle_t th, daos_event_t *ev);

/* The epoch of a snapshot, or one at which a committed transaction can be read. -DER_UNINIT before the commit.
 * The latter is the present tick of 100 ms, whose end this waits for. It also shows what others have written until then. */
int
daos_tx_hdl2epoch(daos_handle_t th, daos_epoch_t *epoch);

/* The time of an epoch of a timed container. */
int
daos_hlc2timespec(uint64_t hlc, struct timespec *ts);

int
daos_hlc2timestamp(uint64_t hlc, time_t *ts);

static inline int
daos_anchor_init(daos_anchor_t *anchor, unsigned int opts)
{
	daos_anchor_t beginning = DAOS_ANCHOR_INIT;

	(void)opts;
	*anchor = beginning;
	return 0;
}

static inline void
daos_anchor_fini(daos_anchor_t *anchor)
{
	(void)anchor;
}

#ifdef __cplusplus
}
#endif

#endif
