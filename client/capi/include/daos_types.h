/* Handles, events and plain types. */
#ifndef DAOS_TYPES_H
#define DAOS_TYPES_H

#include <stdint.h>
#include <uuid/uuid.h>
#include <gurt/types.h>

typedef uint64_t daos_size_t;
typedef uint64_t daos_off_t;
typedef uint64_t daos_epoch_t;

/* The epochs from epr_lo to epr_hi, with both. */
typedef struct {
	daos_epoch_t epr_lo;
	daos_epoch_t epr_hi;
} daos_epoch_range_t;

#define DAOS_EPOCH_MAX (~0ULL)

/* Of a UUID as text, with its zero. */
#define DAOS_UUID_STR_SIZE 37
/* Of the name of an attribute of a pool or container. */
#define DAOS_ATTR_NAME_MAX 511

/* Something open: a pool, a container, a queue of events. 0 is none. */
typedef struct {
	uint64_t cookie;
} daos_handle_t;

#define DAOS_HDL_INVAL ((daos_handle_t){0})
#define DAOS_TX_NONE   DAOS_HDL_INVAL

static inline int
daos_handle_is_inval(daos_handle_t handle)
{
	return handle.cookie == 0;
}

static inline int
daos_handle_is_valid(daos_handle_t handle)
{
	return handle.cookie != 0;
}

typedef struct {
	uint64_t lo;
	uint64_t hi;
} daos_obj_id_t;

/* A key of an object: iov_len bytes. */
typedef d_iov_t daos_key_t;

/* A call that goes on while its caller does something else. */
typedef struct daos_event {
	/* What became of it, once it is done. */
	int ev_error;
	struct {
		uint64_t space[20];
	} ev_private;
	uint64_t ev_debug;
} daos_event_t;

/* What there is to know of an open container. */
typedef struct {
	uuid_t	     ci_uuid;
	/* The newest snapshot. */
	daos_epoch_t ci_lsnapshot;
	uint32_t     ci_nhandles;
	uint32_t     ci_nsnapshots;
	/* The last open; the last close or change of its metadata. For daos_hlc2timespec; 0 if none is known. */
	uint64_t     ci_md_otime;
	uint64_t     ci_md_mtime;
} daos_cont_info_t;

/* How to connect to a pool. */
enum {
	DAOS_PC_RO = 1,
	DAOS_PC_RW = 2,
	DAOS_PC_EX = 4
};

/* How long to wait for events; other values are microseconds. */
enum {
	DAOS_EQ_WAIT   = -1,
	DAOS_EQ_NOWAIT = 0
};

enum {
	DAOS_ANCHOR_TYPE_ZERO = 0,
	DAOS_ANCHOR_TYPE_HKEY = 1,
	DAOS_ANCHOR_TYPE_KEY  = 2,
	DAOS_ANCHOR_TYPE_EOF  = 3
};

/* Where a listing goes on. All zeros: at the beginning. */
typedef struct {
	uint16_t da_type;
	uint16_t da_shard;
	uint32_t da_flags;
	uint64_t da_sub_anchors;
	uint8_t	 da_buf[104];
} daos_anchor_t;

#define DAOS_ANCHOR_INIT {DAOS_ANCHOR_TYPE_ZERO, 0, 0, 0, {0}}

static inline int
daos_anchor_is_eof(daos_anchor_t *anchor)
{
	return anchor->da_type == DAOS_ANCHOR_TYPE_EOF;
}

#endif
