/* Arrays of records, which DAOS also calls cells. Indexes and sizes count records.
 * The size of a chunk is kept and told, and has no effect: arrays are striped by the MiB. */
#ifndef DAOS_ARRAY_H
#define DAOS_ARRAY_H

#include <daos_types.h>
#include <daos_obj.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Limits of DAOS for lists of very short ranges. There are none here. */
#define DAOS_ARRAY_LIST_IO_LIMIT 16384
#define DAOS_ARRAY_RG_LEN_THD	 16

typedef struct {
	daos_off_t  rg_idx;
	daos_size_t rg_len;
} daos_range_t;

typedef struct {
	daos_size_t   arr_nr;
	daos_range_t *arr_rgs;
	/* After a read: how many of the records lie beyond the end of the array, and how many before it. */
	daos_size_t   arr_nr_short_read;
	daos_size_t   arr_nr_read;
} daos_array_iod_t;

typedef struct {
	daos_size_t  st_size;
	/* As of daos_obj_query_max_epoch. */
	daos_epoch_t st_max_epoch;
} daos_array_stbuf_t;

/* With add_attr the ID is for daos_array_create, and without for daos_array_open_with_attr. */
static inline int
daos_array_generate_oid(daos_handle_t coh, daos_obj_id_t *oid, bool add_attr, daos_oclass_id_t cid,
			daos_oclass_hints_t hints, uint32_t args)
{
	return daos_obj_generate_oid(coh, oid, add_attr ? DAOS_OT_ARRAY : DAOS_OT_ARRAY_ATTR, cid, hints, args);
}

/* Stores both sizes, and opens the array. The ID has any of the three types of arrays. -DER_EXIST if it was made before. */
int
daos_array_create(daos_handle_t coh, daos_obj_id_t oid, daos_handle_t th, daos_size_t cell_size,
		  daos_size_t chunk_size, daos_handle_t *oh, daos_event_t *ev);

/* -DER_NONEXIST unless daos_array_create has made it. */
int
daos_array_open(daos_handle_t coh, daos_obj_id_t oid, daos_handle_t th, unsigned int mode, daos_size_t *cell_size,
		daos_size_t *chunk_size, daos_handle_t *oh, daos_event_t *ev);

/* Opens an array whose sizes the caller keeps. The ID has the type DAOS_OT_ARRAY_ATTR, or DAOS_OT_ARRAY_BYTE with a cell_size of 1. */
int
daos_array_open_with_attr(daos_handle_t coh, daos_obj_id_t oid, daos_handle_t th, unsigned int mode,
			  daos_size_t cell_size, daos_size_t chunk_size, daos_handle_t *oh, daos_event_t *ev);

int
daos_array_local2global(daos_handle_t oh, d_iov_t *glob);

/* With mode 0 it is open as the original is. */
int
daos_array_global2local(daos_handle_t coh, d_iov_t glob, unsigned int mode, daos_handle_t *oh);

int
daos_array_close(daos_handle_t oh, daos_event_t *ev);

/* The iov_len of sgl add up to the bytes of all ranges. Memory for missing records stays as it is; with DAOS_OT_ARRAY_BYTE it becomes zero.
 * Beyond the end of the array that holds only for handles from daos_array_open_with_attr. */
int
daos_array_read(daos_handle_t oh, daos_handle_t th, daos_array_iod_t *iod, d_sg_list_t *sgl, daos_event_t *ev);

/* Outside of a transaction, a call that fails may have written a part. Ranges must not overlap. */
int
daos_array_write(daos_handle_t oh, daos_handle_t th, daos_array_iod_t *iod, d_sg_list_t *sgl, daos_event_t *ev);

/* Removes the records of some ranges. */
int
daos_array_punch(daos_handle_t oh, daos_handle_t th, daos_array_iod_t *iod, daos_event_t *ev);

/* One more than the index of the last record. */
int
daos_array_get_size(daos_handle_t oh, daos_handle_t th, daos_size_t *size, daos_event_t *ev);

int
daos_array_stat(daos_handle_t oh, daos_handle_t th, daos_array_stbuf_t *stbuf, daos_event_t *ev);

/* Removes all records from size on. If the one before is missing, its last byte becomes zero. */
int
daos_array_set_size(daos_handle_t oh, daos_handle_t th, daos_size_t size, daos_event_t *ev);

/* Removes all records, and the stored sizes. The handle still has to be closed. */
int
daos_array_destroy(daos_handle_t oh, daos_handle_t th, daos_event_t *ev);

int
daos_array_get_attr(daos_handle_t oh, daos_size_t *chunk_size, daos_size_t *cell_size);

/* Only for this handle. */
int
daos_array_update_chunk_size(daos_handle_t oh, daos_size_t chunk_size);

#ifdef __cplusplus
}
#endif

#endif
