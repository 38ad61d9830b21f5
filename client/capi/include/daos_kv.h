/* Key-value stores. A key is a string, and is stored without its zero. A value has at most 16 MiB. */
#ifndef DAOS_KV_H
#define DAOS_KV_H

#include <daos_types.h>
#include <daos_obj.h>

#ifdef __cplusplus
extern "C" {
#endif

/* A put gives -DER_EXIST if the key has a value. */
#define DAOS_COND_KEY_INSERT DAOS_COND_DKEY_INSERT
/* A put, get or remove gives -DER_NONEXIST if it has none. */
#define DAOS_COND_KEY_UPDATE DAOS_COND_DKEY_UPDATE
#define DAOS_COND_KEY_GET    DAOS_COND_DKEY_FETCH
#define DAOS_COND_KEY_REMOVE DAOS_COND_PUNCH

/* The ID has a type DAOS_OT_KV_*. A store needs no making. */
int
daos_kv_open(daos_handle_t coh, daos_obj_id_t oid, unsigned int mode, daos_handle_t *oh, daos_event_t *ev);

int
daos_kv_close(daos_handle_t oh, daos_event_t *ev);

/* Removes all keys. The handle stays open. */
int
daos_kv_destroy(daos_handle_t oh, daos_handle_t th, daos_event_t *ev);

/* A size of 0 removes the key, unless its value is empty; with DAOS_COND_KEY_INSERT it stores an empty value.
 * -DER_KEY2BIG if the key has more than 8,000 bytes. */
int
daos_kv_put(daos_handle_t oh, daos_handle_t th, uint64_t flags, const char *key, daos_size_t size, const void *buf,
	    daos_event_t *ev);

/* size says how much fits, then how long the value is: 0 if there is none. -DER_REC2BIG if it does not fit.
 * Without buf, or with DAOS_REC_ANY, only the size is told. */
int
daos_kv_get(daos_handle_t oh, daos_handle_t th, uint64_t flags, const char *key, daos_size_t *size, void *buf,
	    daos_event_t *ev);

int
daos_kv_remove(daos_handle_t oh, daos_handle_t th, uint64_t flags, const char *key, daos_event_t *ev);

/* As daos_obj_list_dkey. */
int
daos_kv_list(daos_handle_t oh, daos_handle_t th, uint32_t *nr, daos_key_desc_t *kds, d_sg_list_t *sgl,
	     daos_anchor_t *anchor, daos_event_t *ev);

#ifdef __cplusplus
}
#endif

#endif
