/* Pools. */
#ifndef DAOS_POOL_H
#define DAOS_POOL_H

#include <daos_types.h>
#include <daos_prop.h>

#ifdef __cplusplus
extern "C" {
#endif

enum daos_media_type_t {
	DAOS_MEDIA_SCM = 0,
	DAOS_MEDIA_NVME = 1,
	DAOS_MEDIA_MAX = 2
};

/* Bytes, by kind of media. */
struct daos_space {
	uint64_t s_total[DAOS_MEDIA_MAX];
	uint64_t s_free[DAOS_MEDIA_MAX];
};

/* Space of a pool: of all its targets, and what the fullest, the emptiest and the average one have left. */
struct daos_pool_space {
	struct daos_space ps_space;
	uint64_t	  ps_free_min[DAOS_MEDIA_MAX];
	uint64_t	  ps_free_max[DAOS_MEDIA_MAX];
	uint64_t	  ps_free_mean[DAOS_MEDIA_MAX];
	uint32_t	  ps_ntargets;
	uint32_t	  ps_padding;
};

/* What to ask for, in pi_bits. */
enum daos_pool_info_bit {
	DPI_SPACE	     = 1,
	DPI_REBUILD_STATUS   = 2,
	DPI_ENGINES_ENABLED  = 4,
	DPI_ENGINES_DISABLED = 8,
	DPI_ALL		     = -1
};

/* A repair that has ended leaves no trace, so DRS_COMPLETED does not occur. */
enum daos_rebuild_state_t {
	DRS_IN_PROGRESS = 0,
	DRS_NOT_STARTED = 1,
	DRS_COMPLETED	= 2
};

/* Some data has fewer replicas than it should. */
enum daos_rebuild_status_flag { DAOS_RSF_DEGRADED = 1 };

/* Repairs and moves. They copy whole vpools, so the counts of objects and records stay 0. */
struct daos_rebuild_status {
	/* Of the pool map, while one runs. */
	uint32_t rs_version;
	uint32_t rs_seconds;
	/* -DER_NO_PERM, and nothing else is known, unless the caller is an administrator. */
	int32_t	 rs_errno;
	union {
		int32_t rs_state;
		int32_t rs_done;
	};
	uint16_t rs_max_supported_layout_ver;
	uint8_t	 rs_flags;
	uint8_t	 rs_reserved_;
	int32_t	 rs_fail_rank;
	uint64_t rs_toberb_obj_nr;
	uint64_t rs_obj_nr;
	uint64_t rs_rec_nr;
	/* Bytes that the running ones have copied. */
	uint64_t rs_size;
};

typedef struct {
	uuid_t		       pi_uuid;
	uint32_t	       pi_ntargets;
	uint32_t	       pi_nnodes;
	uint32_t	       pi_ndisabled;
	uint32_t	       pi_map_ver;
	uint32_t	       pi_leader;
	uint64_t	       pi_bits;
	struct daos_pool_space pi_space;
	/* Only daos_pool_query sets it. */
	struct daos_rebuild_status pi_rebuild_st;
} daos_pool_info_t;

/* A target is DOWN or UP_IN. */
typedef enum {
	DAOS_TS_UNKNOWN,
	DAOS_TS_DOWN_OUT,
	DAOS_TS_DOWN,
	DAOS_TS_UP,
	DAOS_TS_UP_IN,
	DAOS_TS_NEW,
	DAOS_TS_DRAIN
} daos_target_state_t;

/* Not used. */
typedef struct {
	int foo;
} daos_target_perf_t;

typedef struct {
	uint32_t	    ta_padding;
	daos_target_state_t ta_state;
	daos_target_perf_t  ta_perf;
	struct daos_space   ta_space;
} daos_target_info_t;

struct daos_pool_cont_info {
	uuid_t pci_uuid;
	/* Empty if it has none. */
	char   pci_label[DAOS_PROP_LABEL_MAX_LEN + 1];
};

#define daos_pool_connect daos_pool_connect2

/* Connects to a pool by label or UUID. sys is the name of the system or the path of its client file; NULL means what the environment
 * says: DAOS_DIR or DAOS_AGENT_FILE. */
int
daos_pool_connect(const char *pool, const char *sys, unsigned int flags, daos_handle_t *poh,
		  daos_pool_info_t *info, daos_event_t *ev);

/* -DER_BUSY if containers are open. */
int
daos_pool_disconnect(daos_handle_t poh, daos_event_t *ev);

#define daos_pool_query daos_pool_query2

/* ranks gets the disabled engines, or with DPI_ENGINES_ENABLED the others; d_rank_list_free frees it. An engine whose data others
 * serve in its place counts as disabled only for administrators. pool_prop is filled as by daos_cont_query. Each may be NULL. */
int
daos_pool_query(daos_handle_t poh, d_rank_list_t **ranks, daos_pool_info_t *info,
		daos_prop_t *pool_prop, daos_event_t *ev);

/* -DER_NONEXIST if the pool is not on this target. */
int
daos_pool_query_target(daos_handle_t poh, uint32_t tgt, d_rank_t rank, daos_target_info_t *info, daos_event_t *ev);

/* ncont says how many fit, then how many there are. -DER_TRUNC if they do not fit, unless cbuf is NULL. */
int
daos_pool_list_cont(daos_handle_t poh, daos_size_t *ncont, struct daos_pool_cont_info *cbuf, daos_event_t *ev);

/* Attributes, as daos_cont.h describes them. */
int
daos_pool_list_attr(daos_handle_t poh, char *buffer, size_t *size, daos_event_t *ev);

int
daos_pool_get_attr(daos_handle_t poh, int n, char const *const names[], void *const buffers[], size_t sizes[],
		   daos_event_t *ev);

int
daos_pool_set_attr(daos_handle_t poh, int n, char const *const names[], void const *const values[],
		   size_t const sizes[], daos_event_t *ev);

int
daos_pool_del_attr(daos_handle_t poh, int n, char const *const names[], daos_event_t *ev);

/* What a user with these groups may do, as bits of enum daos_acl_perm. pool_prop has ACL, OWNER and OWNER_GROUP. */
int
daos_pool_get_perms(daos_prop_t *pool_prop, uid_t uid, gid_t *gids, size_t nr_gids, uint64_t *perms);

/* Packs what another process needs to use the same pool. Without memory, tells in iov_buf_len how much that takes. */
int
daos_pool_local2global(daos_handle_t poh, d_iov_t *glob);

int
daos_pool_global2local(d_iov_t glob, daos_handle_t *poh);

#ifdef __cplusplus
}
#endif

#endif
