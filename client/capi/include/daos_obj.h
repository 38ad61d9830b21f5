/* Objects: their IDs, and values below a distribution key (dkey) and an attribute key (akey).
 *
 * An akey holds a single value, or an array of records of one size. All that is below one dkey lies on one target.
 * th is a transaction of daos_api.h, or DAOS_TX_NONE: then a change is made as a whole, and is on media when its call is done. */
#ifndef DAOS_OBJ_H
#define DAOS_OBJ_H

#include <stdbool.h>
#include <daos_types.h>
#include <daos_event.h>
#include <daos_obj_class.h>

#ifdef __cplusplus
extern "C" {
#endif

#define DAOS_OBJ_NIL ((daos_obj_id_t){0, 0})

/* The upper 32 bits of hi: type, redundancy, groups. The other 96 bits are the caller's. */
#define OID_FMT_INTR_BITS   32
#define OID_FMT_TYPE_BITS   8
#define OID_FMT_CLASS_BITS  8
#define OID_FMT_META_BITS   16
#define OID_FMT_TYPE_SHIFT  56
#define OID_FMT_CLASS_SHIFT 48
#define OID_FMT_META_SHIFT  32
#define OID_FMT_TYPE_MAX    0xffULL
#define OID_FMT_CLASS_MAX   0xffULL
#define OID_FMT_META_MAX    0xffffULL
#define OID_FMT_TYPE_MASK   0xff00000000000000ULL
#define OID_FMT_CLASS_MASK  0x00ff000000000000ULL
#define OID_FMT_META_MASK   0x0000ffff00000000ULL

/* What an object is, and the order of its keys. A key of a type UINT64 has 8 bytes. No object has a type OIT. */
enum daos_otype_t {
	DAOS_OT_MULTI_HASHED,
	DAOS_OT_OIT,
	DAOS_OT_DKEY_UINT64,
	DAOS_OT_AKEY_UINT64,
	DAOS_OT_MULTI_UINT64,
	DAOS_OT_DKEY_LEXICAL,
	DAOS_OT_AKEY_LEXICAL,
	DAOS_OT_MULTI_LEXICAL,
	DAOS_OT_KV_HASHED,
	DAOS_OT_KV_UINT64,
	DAOS_OT_KV_LEXICAL,
	DAOS_OT_ARRAY,
	DAOS_OT_ARRAY_ATTR,
	DAOS_OT_ARRAY_BYTE,
	DAOS_OT_OIT_V2,
	DAOS_OT_MAX = DAOS_OT_OIT_V2
};

/* The type of an object is in the upper 8 bits of its ID. */
static inline uint8_t
daos_obj_id2type(daos_obj_id_t oid)
{
	return (uint8_t)(oid.hi >> 56);
}

static inline bool
daos_otype_t_is_valid(enum daos_otype_t type)
{
	return type <= DAOS_OT_MAX;
}

static inline bool
daos_is_kv_type(unsigned int type)
{
	return type >= DAOS_OT_KV_HASHED && type <= DAOS_OT_KV_LEXICAL;
}

static inline bool
daos_is_kv(daos_obj_id_t oid)
{
	return daos_is_kv_type(daos_obj_id2type(oid));
}

static inline bool
daos_is_array_type(unsigned int type)
{
	return type >= DAOS_OT_ARRAY && type <= DAOS_OT_ARRAY_BYTE;
}

static inline bool
daos_is_array(daos_obj_id_t oid)
{
	return daos_is_array_type(daos_obj_id2type(oid));
}

static inline bool
daos_is_dkey_lexical_type(unsigned int type)
{
	return type == DAOS_OT_DKEY_LEXICAL || type == DAOS_OT_MULTI_LEXICAL || type == DAOS_OT_KV_LEXICAL;
}

static inline bool
daos_is_dkey_lexical(daos_obj_id_t oid)
{
	return daos_is_dkey_lexical_type(daos_obj_id2type(oid));
}

static inline bool
daos_is_akey_lexical_type(unsigned int type)
{
	return type == DAOS_OT_AKEY_LEXICAL || type == DAOS_OT_MULTI_LEXICAL;
}

static inline bool
daos_is_akey_lexical(daos_obj_id_t oid)
{
	return daos_is_akey_lexical_type(daos_obj_id2type(oid));
}

static inline bool
daos_is_dkey_uint64_type(unsigned int type)
{
	return type == DAOS_OT_DKEY_UINT64 || type == DAOS_OT_MULTI_UINT64 || type == DAOS_OT_KV_UINT64 ||
	       daos_is_array_type(type);
}

static inline bool
daos_is_dkey_uint64(daos_obj_id_t oid)
{
	return daos_is_dkey_uint64_type(daos_obj_id2type(oid));
}

static inline bool
daos_is_akey_uint64_type(unsigned int type)
{
	return type == DAOS_OT_AKEY_UINT64 || type == DAOS_OT_MULTI_UINT64;
}

static inline bool
daos_is_akey_uint64(daos_obj_id_t oid)
{
	return daos_is_akey_uint64_type(daos_obj_id2type(oid));
}

/* MAX_NUM_GROUPS for a class that takes all targets. */
static inline uint32_t
daos_obj_id2grp_nr(daos_obj_id_t oid)
{
	return (uint16_t)(oid.hi >> OID_FMT_META_SHIFT);
}

static inline enum daos_obj_redun
daos_obj_id2ord(daos_obj_id_t oid)
{
	return (enum daos_obj_redun)(uint8_t)(oid.hi >> OID_FMT_CLASS_SHIFT);
}

static inline daos_oclass_id_t
daos_obj_id2class(daos_obj_id_t oid)
{
	return OBJ_CLASS_DEF((uint32_t)daos_obj_id2ord(oid), daos_obj_id2grp_nr(oid));
}

static inline bool
daos_obj_id_is_nil(daos_obj_id_t oid)
{
	return (oid.hi | oid.lo) == 0;
}

/* Steps through all values of the caller's part of hi, and clears the rest. */
static inline void
daos_obj_oid_cycle(daos_obj_id_t *oid)
{
	oid->hi = (uint32_t)(oid->hi + 999999937);
}

/* Conditions. A key that must be there gives -DER_NONEXIST, one that must not -DER_EXIST; nothing is changed then. */
enum {
	DAOS_COND_PUNCH	      = 1 << 0,
	DAOS_COND_DKEY_INSERT = 1 << 1,
	DAOS_COND_DKEY_UPDATE = 1 << 2,
	DAOS_COND_DKEY_FETCH  = 1 << 3,
	DAOS_COND_AKEY_INSERT = 1 << 4,
	DAOS_COND_AKEY_UPDATE = 1 << 5,
	DAOS_COND_AKEY_FETCH  = 1 << 6,
	/* Each akey has its own in iod_flags. */
	DAOS_COND_PER_AKEY    = 1 << 7,
	DAOS_COND_MASK	      = 0xff
};

/* How to open an object. DAOS_OO_EXCL is refused. The last two are hints without an effect. */
enum {
	DAOS_OO_RO	= 1 << 1,
	DAOS_OO_RW	= 1 << 2,
	DAOS_OO_EXCL	= 1 << 3,
	DAOS_OO_IO_RAND = 1 << 4,
	DAOS_OO_IO_SEQ	= 1 << 5
};

/* Hints for a class. SHD_TINY is one target, and the larger ones are all. Those of redundancy have no effect: the container has its own. */
enum {
	DAOS_OCH_RDD_DEF  = 1 << 0,
	DAOS_OCH_RDD_NO	  = 1 << 1,
	DAOS_OCH_RDD_RP	  = 1 << 2,
	DAOS_OCH_RDD_EC	  = 1 << 3,
	DAOS_OCH_SHD_DEF  = 1 << 4,
	DAOS_OCH_SHD_TINY = 1 << 5,
	DAOS_OCH_SHD_REG  = 1 << 6,
	DAOS_OCH_SHD_HI	  = 1 << 7,
	DAOS_OCH_SHD_EXT  = 1 << 8,
	DAOS_OCH_SHD_MAX  = 1 << 9
};

/* rx_nr records from the index rx_idx on. */
typedef struct {
	uint64_t rx_idx;
	uint64_t rx_nr;
} daos_recx_t;

typedef enum {
	/* In a fetch: only the size, of whatever the key holds. */
	DAOS_IOD_NONE,
	DAOS_IOD_SINGLE,
	DAOS_IOD_ARRAY
} daos_iod_type_t;

enum {
	/* The caller of a fetch does not know the size. */
	DAOS_REC_ANY = 0
};

/* What a call does with one akey. */
typedef struct {
	daos_key_t	iod_name;
	daos_iod_type_t iod_type;
	/* Bytes of the value, or of one record. */
	daos_size_t	iod_size;
	uint64_t	iod_flags;
	/* The records of an array. */
	uint32_t	iod_nr;
	daos_recx_t    *iod_recxs;
} daos_iod_t;

/* iom_recxs is filled, as far as iom_nr says. If it is NULL it gets new memory, which the caller frees. */
#define DAOS_IOMF_DETAIL 1U

/* Which of the fetched records are there. */
typedef struct {
	daos_iod_type_t iom_type;
	uint32_t	iom_nr;
	/* How many runs there are; 1 for a single value. */
	uint32_t	iom_nr_out;
	uint32_t	iom_flags;
	daos_size_t	iom_size;
	daos_recx_t	iom_recx_lo;
	daos_recx_t	iom_recx_hi;
	daos_recx_t    *iom_recxs;
} daos_iom_t;

/* A key of a listing. */
typedef struct {
	daos_size_t kd_key_len;
	uint32_t    kd_val_type;
} daos_key_desc_t;

/* What daos_obj_query_key looks for. */
enum {
	DAOS_GET_MAX  = 1 << 0,
	DAOS_GET_MIN  = 1 << 1,
	DAOS_GET_DKEY = 1 << 2,
	DAOS_GET_AKEY = 1 << 3,
	DAOS_GET_RECX = 1 << 4
};

#define daos_obj_generate_oid daos_obj_generate_oid2

/* Puts type and class into an ID. Without a class the hints choose one, else the container's counts.
 * If that has none, stores and arrays get OC_SX, and other objects OC_S1. */
int
daos_obj_generate_oid(daos_handle_t coh, daos_obj_id_t *oid, enum daos_otype_t type, daos_oclass_id_t cid,
		      daos_oclass_hints_t hints, uint32_t args);

/* Not in DAOS: reads an ID as the commands, Rust and Python print it, or as "HI.LO" in decimal.
 * An ID that does not fit gets an alias, which is the same in all processes and has no class. */
int
daos_obj_id_parse(const char *text, daos_obj_id_t *oid);

/* An object needs no making. Of stores and arrays such a handle can only be punched and asked for its epoch, and a store listed. */
int
daos_obj_open(daos_handle_t coh, daos_obj_id_t oid, unsigned int mode, daos_handle_t *oh, daos_event_t *ev);

int
daos_obj_close(daos_handle_t oh, daos_event_t *ev);

/* Removes all keys: outside of a transaction target by target. flags are ignored. */
int
daos_obj_punch(daos_handle_t oh, daos_handle_t th, uint64_t flags, daos_event_t *ev);

int
daos_obj_punch_dkeys(daos_handle_t oh, daos_handle_t th, uint64_t flags, unsigned int nr, daos_key_t *dkeys,
		     daos_event_t *ev);

int
daos_obj_punch_akeys(daos_handle_t oh, daos_handle_t th, uint64_t flags, daos_key_t *dkey, unsigned int nr,
		     daos_key_t *akeys, daos_event_t *ev);

/* Writes nr akeys, each from its own list. An iod_size of 0 removes the value, or those records.
 * -DER_INVAL if an akey holds another kind, or records of another size. -DER_REC2BIG if a list is too short, or beyond 768 KiB in all.
 * -DER_KEY2BIG if a key has more than 8,000 bytes.
 * A call with at most 200 short akeys and runs that removes nothing may have up to 16 MiB, less 8 bytes for each new array. */
int
daos_obj_update(daos_handle_t oh, daos_handle_t th, uint64_t flags, daos_key_t *dkey, unsigned int nr,
		daos_iod_t *iods, d_sg_list_t *sgls, daos_event_t *ev);

/* Reads nr akeys, each into its own list, and sets each iod_size: 0 if nothing was found. Without sgls only the sizes are told.
 * A list takes as much as its iov_buf_len say, else -DER_REC2BIG. Memory for missing records stays as it is. ioms may be NULL. */
int
daos_obj_fetch(daos_handle_t oh, daos_handle_t th, uint64_t flags, daos_key_t *dkey, unsigned int nr,
	       daos_iod_t *iods, d_sg_list_t *sgls, daos_iom_t *ioms, daos_event_t *ev);

/* The next keys, one behind the other in sgl, with their lengths in kds. nr says how many fit, then how many were given.
 * They come target by target, and are in the order of the type within each. -DER_KEY2BIG, with its length, if not even the first fits. */
int
daos_obj_list_dkey(daos_handle_t oh, daos_handle_t th, uint32_t *nr, daos_key_desc_t *kds, d_sg_list_t *sgl,
		   daos_anchor_t *anchor, daos_event_t *ev);

int
daos_obj_list_akey(daos_handle_t oh, daos_handle_t th, daos_key_t *dkey, uint32_t *nr, daos_key_desc_t *kds,
		   d_sg_list_t *sgl, daos_anchor_t *anchor, daos_event_t *ev);

/* The next runs of records, as they were at the first call, and the size of a record. epr_lo is the epoch of the write; eprs may be NULL. */
int
daos_obj_list_recx(daos_handle_t oh, daos_handle_t th, daos_key_t *dkey, daos_key_t *akey, daos_size_t *size,
		   uint32_t *nr, daos_recx_t *recxs, daos_epoch_range_t *eprs, daos_anchor_t *anchor, bool incr_order,
		   daos_event_t *ev);

/* An anchor whose listing begins with akey, or if that is NULL with dkey. */
int
daos_obj_key2anchor(daos_handle_t oh, daos_handle_t th, daos_key_t *dkey, daos_key_t *akey, daos_anchor_t *anchor,
		    daos_event_t *ev);

/* Divides the listing of dkeys into one part for each target. With nr 0 it tells how many these are; no other number is taken. */
int
daos_obj_anchor_split(daos_handle_t oh, uint32_t *nr, daos_anchor_t *anchors);

/* The anchor of one of these parts. */
int
daos_obj_anchor_set(daos_handle_t oh, uint32_t index, daos_anchor_t *anchor);

/* The greatest or least integer dkey, akey and run of records. Keys that are not asked for are given by the caller.
 * -DER_NONEXIST if there is no key. If no key has records, recx is all zeros. */
int
daos_obj_query_key(daos_handle_t oh, daos_handle_t th, uint64_t flags, daos_key_t *dkey, daos_key_t *akey,
		   daos_recx_t *recx, daos_event_t *ev);

/* The epoch of the newest change; 0 if nothing is left. In a snapshot of an object that has changed since, it is the snapshot's. */
int
daos_obj_query_max_epoch(daos_handle_t oh, daos_handle_t th, daos_epoch_t *epoch, daos_event_t *ev);

/* Opens the list of the objects that hold something in a snapshot. */
int
daos_oit_open(daos_handle_t coh, daos_epoch_t epoch, daos_handle_t *oh, daos_event_t *ev);

int
daos_oit_close(daos_handle_t oh, daos_event_t *ev);

/* The next IDs, or aliases as of daos_obj_id_parse. oids_nr says how many fit, then how many were given.
 * The anchor is at its end with the last of them. */
int
daos_oit_list(daos_handle_t oh, daos_obj_id_t *oids, uint32_t *oids_nr, daos_anchor_t *anchor, daos_event_t *ev);

#define DAOS_OIT_MARKER_MAX_LEN 32

/* Stores a mark for an object of the table; NULL removes it. -DER_NONEXIST if the object was not written before the snapshot.
 * Marks are data of the container. daos_cont_snap_oit_destroy and daos_cont_destroy_snap free them. */
int
daos_oit_mark(daos_handle_t oh, daos_obj_id_t oid, d_iov_t *marker, daos_event_t *ev);

int
daos_oit_list_unmarked(daos_handle_t oh, daos_obj_id_t *oids, uint32_t *oids_nr, daos_anchor_t *anchor, daos_event_t *ev);

/* Above 0 lists the object, and below 0 fails the listing. marker is NULL without a mark.
 * It may see an object twice, and must not call this library. */
typedef int(daos_oit_filter_cb)(daos_obj_id_t oid, d_iov_t *marker);

int
daos_oit_list_filter(daos_handle_t oh, daos_obj_id_t *oids, uint32_t *oids_nr, daos_anchor_t *anchor,
		     daos_oit_filter_cb filter, daos_event_t *ev);

#ifdef __cplusplus
}
#endif

#endif
