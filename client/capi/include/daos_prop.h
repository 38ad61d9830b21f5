/* Properties of pools and containers. */
#ifndef DAOS_PROP_H
#define DAOS_PROP_H

#include <stdint.h>
#include <stdbool.h>
#include <daos_types.h>

#ifdef __cplusplus
extern "C" {
#endif

#define DAOS_PROP_LABEL_MAX_LEN	    127
#define DAOS_PROP_MAX_LABEL_BUF_LEN 128
#define DAOS_PROP_ENTRIES_MAX_NR    128

/* The label that a query gives for a pool or container without one. */
#define DAOS_PROP_NO_PO_LABEL "pool_label_not_set"
#define DAOS_PROP_NO_CO_LABEL "container_label_not_set"

/* A pool has LABEL, ACL, OWNER and OWNER_GROUP; administrators also get REDUN_FAC. A query marks all others DAOS_PROP_ENTRY_NOT_SET. */
enum daos_pool_props {
	DAOS_PROP_PO_MIN = 0,
	DAOS_PROP_PO_LABEL,
	DAOS_PROP_PO_ACL,
	DAOS_PROP_PO_SPACE_RB,
	DAOS_PROP_PO_SELF_HEAL,
	DAOS_PROP_PO_RECLAIM,
	DAOS_PROP_PO_OWNER,
	DAOS_PROP_PO_OWNER_GROUP,
	DAOS_PROP_PO_SVC_LIST,
	DAOS_PROP_PO_EC_CELL_SZ,
	DAOS_PROP_PO_DATA_THRESH,
	DAOS_PROP_PO_REDUN_FAC,
	DAOS_PROP_PO_EC_PDA,
	DAOS_PROP_PO_RP_PDA,
	DAOS_PROP_PO_GLOBAL_VERSION,
	DAOS_PROP_PO_UPGRADE_STATUS,
	DAOS_PROP_PO_SCRUB_MODE,
	DAOS_PROP_PO_SCRUB_FREQ,
	DAOS_PROP_PO_SCRUB_THRESH,
	DAOS_PROP_PO_SVC_REDUN_FAC,
	DAOS_PROP_PO_OBJ_VERSION,
	DAOS_PROP_PO_PERF_DOMAIN,
	DAOS_PROP_PO_CHECKPOINT_MODE,
	DAOS_PROP_PO_CHECKPOINT_FREQ,
	DAOS_PROP_PO_CHECKPOINT_THRESH,
	DAOS_PROP_PO_REINT_MODE,
	DAOS_PROP_PO_SVC_OPS_ENABLED,
	DAOS_PROP_PO_SVC_OPS_ENTRY_AGE,
	DAOS_PROP_PO_MAX
};

/* A container has LABEL, ACL, OWNER and OWNER_GROUP, which can change, and LAYOUT_TYPE and REDUN_FAC, which cannot.
 * ALLOCED_OID is the next number of daos_cont_alloc_oids; it can only rise, and a query of a POSIX container leaves it out.
 * ROOTS is all zeros, and a query marks the others DAOS_PROP_ENTRY_NOT_SET. Setting one to anything but 0 gives -DER_NOTSUPPORTED, with these exceptions:
 * the three about checksums, because all data has some; LAYOUT_VER 1; and a REDUN_LVL of RANK or NODE, because replicas always lie as
 * far apart as the system allows. EC_CELL_SZ and SNAPSHOT_MAX are accepted, and have no effect. */
enum daos_cont_props {
	DAOS_PROP_CO_MIN = 0x1000,
	DAOS_PROP_CO_LABEL,
	DAOS_PROP_CO_LAYOUT_TYPE,
	DAOS_PROP_CO_LAYOUT_VER,
	DAOS_PROP_CO_CSUM,
	DAOS_PROP_CO_CSUM_CHUNK_SIZE,
	DAOS_PROP_CO_CSUM_SERVER_VERIFY,
	DAOS_PROP_CO_REDUN_FAC,
	DAOS_PROP_CO_REDUN_LVL,
	DAOS_PROP_CO_SNAPSHOT_MAX,
	DAOS_PROP_CO_ACL,
	DAOS_PROP_CO_COMPRESS,
	DAOS_PROP_CO_ENCRYPT,
	DAOS_PROP_CO_OWNER,
	DAOS_PROP_CO_OWNER_GROUP,
	DAOS_PROP_CO_DEDUP,
	DAOS_PROP_CO_DEDUP_THRESHOLD,
	DAOS_PROP_CO_ROOTS,
	DAOS_PROP_CO_STATUS,
	DAOS_PROP_CO_ALLOCED_OID,
	DAOS_PROP_CO_EC_CELL_SZ,
	DAOS_PROP_CO_EC_PDA,
	DAOS_PROP_CO_RP_PDA,
	DAOS_PROP_CO_GLOBAL_VERSION,
	DAOS_PROP_CO_SCRUBBER_DISABLED,
	DAOS_PROP_CO_OBJ_VERSION,
	DAOS_PROP_CO_PERF_DOMAIN,
	DAOS_PROP_CO_MAX
};

#define DAOS_PROP_PO_NUM (DAOS_PROP_PO_MAX - DAOS_PROP_PO_MIN - 1)
#define DAOS_PROP_CO_NUM (DAOS_PROP_CO_MAX - DAOS_PROP_CO_MIN - 1)

/* In dpe_flags: the entry has no value. */
enum { DAOS_PROP_ENTRY_NOT_SET = 1 };

struct daos_prop_entry {
	uint32_t dpe_type;
	uint16_t dpe_flags;
	uint16_t dpe_reserv;
	union {
		uint64_t   dpe_val;
		d_string_t dpe_str;
		void	  *dpe_val_ptr;
	};
};

typedef struct {
	uint32_t		dpp_nr;
	uint32_t		dpp_reserv;
	struct daos_prop_entry *dpp_entries;
} daos_prop_t;

/* What a container holds. */
typedef uint16_t daos_cont_layout_t;

enum {
	DAOS_PROP_CO_LAYOUT_UNKNOWN = 0,
	DAOS_PROP_CO_LAYOUT_POSIX   = 1,
	DAOS_PROP_CO_LAYOUT_HDF5    = 2,
	DAOS_PROP_CO_LAYOUT_PYTHON,
	DAOS_PROP_CO_LAYOUT_SPARK,
	DAOS_PROP_CO_LAYOUT_DATABASE,
	DAOS_PROP_CO_LAYOUT_ROOT,
	DAOS_PROP_CO_LAYOUT_SEISMIC,
	DAOS_PROP_CO_LAYOUT_METEO,
	DAOS_PROP_CO_LAYOUT_MAX,
	/* As older programs spell it. */
	DAOS_PROP_CO_LAYOUT_UNKOWN = DAOS_PROP_CO_LAYOUT_UNKNOWN
};

enum {
	DAOS_PROP_CO_CSUM_OFF,
	DAOS_PROP_CO_CSUM_CRC16,
	DAOS_PROP_CO_CSUM_CRC32,
	DAOS_PROP_CO_CSUM_CRC64,
	DAOS_PROP_CO_CSUM_SHA1,
	DAOS_PROP_CO_CSUM_SHA256,
	DAOS_PROP_CO_CSUM_SHA512,
	DAOS_PROP_CO_CSUM_ADLER32
};

enum { DAOS_PROP_CO_CSUM_SV_OFF, DAOS_PROP_CO_CSUM_SV_ON };

/* How many engines may fail at once. */
enum {
	DAOS_PROP_CO_REDUN_RF0,
	DAOS_PROP_CO_REDUN_RF1,
	DAOS_PROP_CO_REDUN_RF2,
	DAOS_PROP_CO_REDUN_RF3,
	DAOS_PROP_CO_REDUN_RF4
};

enum { DAOS_PROP_CO_REDUN_RANK = 1, DAOS_PROP_CO_REDUN_NODE = 2 };

struct daos_prop_co_roots {
	daos_obj_id_t cr_oids[4];
};

/* A container has no status here, and its value 0 reads as healthy. */
enum { DAOS_PROP_CO_HEALTHY, DAOS_PROP_CO_UNCLEAN };

struct daos_co_status {
	uint16_t dcs_status;
	uint16_t dcs_flags;
	uint32_t dcs_pm_ver;
};

static inline void
daos_prop_val_2_co_status(uint64_t val, struct daos_co_status *co_status)
{
	struct daos_co_status fields = {(uint16_t)(val >> 32), (uint16_t)(val >> 48), (uint32_t)val};

	*co_status = fields;
}

static inline bool
daos_prop_is_set(struct daos_prop_entry *entry)
{
	return (entry->dpe_flags & DAOS_PROP_ENTRY_NOT_SET) == 0;
}

/* A list of so many empty entries; NULL if they are too many. */
daos_prop_t *
daos_prop_alloc(uint32_t entries_nr);

/* Frees the entries with their strings and access lists, all of which have to come from malloc. */
void
daos_prop_fini(daos_prop_t *prop);

/* The same, and the list itself. */
void
daos_prop_free(daos_prop_t *prop);

/* NULL if there is no entry of this type. */
struct daos_prop_entry *
daos_prop_entry_get(daos_prop_t *prop, uint32_t type);

/* Gives an entry a copy of at most len bytes of a string, and frees the one that it had. */
int
daos_prop_entry_set_str(struct daos_prop_entry *entry, const char *str, daos_size_t len);

int
daos_prop_set_str(daos_prop_t *prop, uint32_t type, const char *str, daos_size_t len);

/* The same with size bytes, for an access list or ROOTS. NULL leaves the entry without any. */
int
daos_prop_entry_set_ptr(struct daos_prop_entry *entry, const void *ptr, daos_size_t size);

int
daos_prop_set_ptr(daos_prop_t *prop, uint32_t type, const void *ptr, daos_size_t size);

/* A new list with copies of the entries of both. Where both have a type, new_prop counts. */
daos_prop_t *
daos_prop_merge(daos_prop_t *old_prop, daos_prop_t *new_prop);

int
daos_prop_merge2(daos_prop_t *old_prop, daos_prop_t *new_prop, daos_prop_t **out_prop);

#ifdef __cplusplus
}
#endif

#endif
