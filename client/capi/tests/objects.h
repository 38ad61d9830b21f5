/* What the programs about objects share: a container without files, and short forms of common calls. */
#ifndef OBJECTS_H
#define OBJECTS_H

#include "support.h"

#define NOW DAOS_TX_NONE
#define MIB (1UL << 20)

static const char    *pool_name;
static struct session session;

/* Rank 0 makes the container, and all open it. */
static inline void
open_container(const char *label)
{
	OK(daos_init());
	OK(daos_pool_connect(pool_name, NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	if (rank == 0)
		OK(daos_cont_create_with_label(session.pool, label, NULL, NULL, NULL));
	barrier();
	OK(daos_cont_open(session.pool, label, DAOS_COO_RW, &session.container, NULL, NULL));
}

static inline void
close_container(const char *label)
{
	OK(daos_cont_close(session.container, NULL));
	barrier();
	if (rank == 0)
		OK(daos_cont_destroy(session.pool, label, 1, NULL));
	OK(daos_pool_disconnect(session.pool, NULL));
	OK(daos_fini());
}

static inline daos_obj_id_t
id_of(enum daos_otype_t type, uint64_t number)
{
	daos_obj_id_t id = {number, 0};

	OK(daos_obj_generate_oid(session.container, &id, type, OC_SX, 0, 0));
	return id;
}

static inline daos_handle_t
open_object(enum daos_otype_t type, uint64_t number)
{
	daos_handle_t object;

	OK((daos_is_kv_type(type) ? daos_kv_open : daos_obj_open)(session.container, id_of(type, number), DAOS_OO_RW,
								  &object, NULL));
	return object;
}

static inline daos_key_t
key_of(const char *text)
{
	return (daos_key_t){(void *)text, strlen(text), strlen(text)};
}

/* One akey: a single value of this size without runs, else records. */
static inline daos_iod_t
item(daos_key_t akey, daos_size_t size, uint32_t count, daos_recx_t *runs)
{
	return (daos_iod_t){akey, runs == NULL ? DAOS_IOD_SINGLE : DAOS_IOD_ARRAY, size, 0, runs == NULL ? 1 : count, runs};
}

/* Writes a text as a single value. */
static inline int
set_text(daos_handle_t object, daos_handle_t when, uint64_t flags, const char *dkey, const char *akey, const char *text)
{
	daos_key_t key = key_of(dkey);
	daos_iod_t one = item(key_of(akey), strlen(text), 0, NULL);

	LIST(list, piece, (void *)text, strlen(text));
	return daos_obj_update(object, when, flags, &key, 1, &one, &list, NULL);
}

/* Whether a single value is this text; "" is none. */
static inline int
has_text(daos_handle_t object, daos_handle_t when, const char *dkey, const char *akey, const char *text)
{
	char	   found[64] = "";
	daos_key_t key	     = key_of(dkey);
	daos_iod_t one	     = item(key_of(akey), DAOS_REC_ANY, 0, NULL);

	LIST(list, piece, found, sizeof(found) - 1);
	OK(daos_obj_fetch(object, when, 0, &key, 1, &one, &list, NULL, NULL));
	CHECK(piece.iov_len == one.iod_size && list.sg_nr_out == (one.iod_size > 0));
	return strcmp(found, text) == 0 && one.iod_size == strlen(text);
}

/* Reads or writes records of an array that lie in one range. */
static inline int
transfer(int writes, daos_handle_t array, daos_handle_t when, daos_range_t range, void *memory, size_t bytes)
{
	daos_array_iod_t ranges = {1, &range, 0, 0};

	LIST(list, piece, memory, bytes);
	return (writes ? daos_array_write : daos_array_read)(array, when, &ranges, &list, NULL);
}

static inline daos_size_t
size_of(daos_handle_t array, daos_handle_t when)
{
	daos_size_t size;

	OK(daos_array_get_size(array, when, &size, NULL));
	return size;
}

#endif
