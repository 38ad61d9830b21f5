/* What DAOS lets programs do, and was refused here: lenient POOL */
#include "objects.h"

/* A program that had leaked an object could not close its container. */
static void
leaked_handles(void)
{
	daos_handle_t kept = session.container, kv;
	dfs_t	     *dfs;
	dfs_obj_t    *file;
	daos_size_t   size = 0;
	d_iov_t	      bytes = key_of("kept");

	OK(dfs_cont_create_with_label(session.pool, "leaky", NULL, NULL, &session.container, &dfs));
	OK(dfs_open(dfs, NULL, "file", S_IFREG | 0600, O_RDWR | O_CREAT, 0, 0, NULL, &file));
	OK(dfs_write(dfs, file, &(d_sg_list_t){1, 0, &bytes}, MIB, NULL));
	kv = open_object(DAOS_OT_KV_HASHED, 1);
	OK(daos_cont_close(session.container, NULL));
	EXPECT(daos_kv_put(kv, NOW, 0, "a", 1, "1", NULL), -DER_NO_HDL);
	EXPECT(dfs_write(dfs, file, &(d_sg_list_t){1, 0, &bytes}, 0, NULL), EINVAL);
	OK(daos_kv_close(kv, NULL));
	OK(dfs_release(file));
	OK(dfs_umount(dfs));

	OK(daos_cont_open(session.pool, "leaky", DAOS_COO_RO, &session.container, NULL, NULL));
	OK(dfs_mount(session.pool, session.container, O_RDONLY, &dfs));
	OK(dfs_lookup(dfs, "/file", O_RDONLY, &file, NULL, NULL));
	OK(dfs_get_size(dfs, file, &size));
	EXPECT(size, MIB + 4);
	OK(daos_cont_close(session.container, NULL));
	OK(daos_cont_destroy(session.pool, "leaky", 0, NULL));
	session.container = kept;
}

static void
events(void)
{
	daos_handle_t queue, kv = open_object(DAOS_OT_KV_HASHED, 2);
	daos_event_t  event, *found;
	daos_size_t   size = 0;

	OK(daos_eq_create(&queue));
	OK(daos_event_init(&event, queue, NULL));
	OK(daos_event_fini(&event));
	OK(daos_event_fini(&event));
	OK(daos_kv_put(kv, NOW, 0, "a", 3, "one", &event));
	EXPECT(daos_eq_query(queue, DAOS_EQR_ALL, 1, &found), 1);
	CHECK(found == &event);
	OK(daos_event_abort(&event));
	EXPECT(daos_eq_poll(queue, 0, DAOS_EQ_WAIT, 1, &found), 1);
	OK(daos_kv_get(kv, NOW, 0, "a", &size, NULL, NULL));
	CHECK(event.ev_error == 0 && size == 3);

	/* A refused call is done at once. */
	OK(daos_kv_put(kv, NOW, 0, NULL, 3, "one", &event));
	EXPECT(daos_eq_query(queue, DAOS_EQR_WAITING, 0, NULL), 0);
	EXPECT(daos_eq_query(queue, DAOS_EQR_COMPLETED, 0, NULL), 1);
	OK(daos_eq_destroy(queue, DAOS_EQ_DESTROY_FORCE));
	OK(daos_kv_close(kv, NULL));
}

/* An insert of no bytes stored nothing, so two programs both got a lock. */
static void
empty_values(void)
{
	daos_handle_t kv = open_object(DAOS_OT_KV_HASHED, 3);

	OK(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, "lock", 0, NULL, NULL));
	EXPECT(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, "lock", 0, NULL, NULL), -DER_EXIST);
	OK(daos_kv_put(kv, NOW, 0, "lock", 0, NULL, NULL));
	OK(daos_kv_remove(kv, NOW, DAOS_COND_KEY_REMOVE, "lock", NULL));
	EXPECT(daos_kv_put(kv, NOW, DAOS_COND_KEY_UPDATE, "lock", 0, NULL, NULL), -DER_NONEXIST);
	OK(daos_kv_close(kv, NULL));
}

static void
classes_and_properties(void)
{
	daos_prop_t  *list = daos_prop_alloc(3);
	dfs_attr_t    format = {.da_oclass_id = OC_EC_2P1GX, .da_dir_oclass_id = OC_RP_2G1, .da_props = list};
	daos_obj_id_t id     = {1, 0};
	daos_handle_t container;
	dfs_t	     *dfs;
	dfs_obj_t    *file;
	char	      roots[64] = "";

	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_MULTI_HASHED, OC_RP_XSF, 0, 0));
	EXPECT(daos_obj_id2class(id), OC_S1);

	list->dpp_entries[0] = (struct daos_prop_entry){.dpe_type = DAOS_PROP_CO_EC_CELL_SZ, .dpe_val = 32768};
	list->dpp_entries[1] = (struct daos_prop_entry){.dpe_type = DAOS_PROP_CO_SNAPSHOT_MAX, .dpe_val = 10};
	list->dpp_entries[2].dpe_type = DAOS_PROP_CO_ROOTS;
	OK(daos_prop_set_ptr(list, DAOS_PROP_CO_ROOTS, roots, sizeof(roots)));
	CHECK(list->dpp_entries[2].dpe_val_ptr != NULL && list->dpp_entries[2].dpe_val_ptr != roots);
	EXPECT(daos_prop_entry_set_ptr(&list->dpp_entries[0], roots, 8), -DER_INVAL);
	OK(dfs_cont_create_with_label(session.pool, "classes", &format, NULL, &container, &dfs));
	daos_prop_free(list);
	OK(dfs_open(dfs, NULL, "file", S_IFREG | 0600, O_RDWR | O_CREAT, OC_RP_3G1, 0, NULL, &file));
	OK(daos_cont_set_owner_no_check(container, NULL, "54321@", NULL));
	OK(daos_cont_close(container, NULL));
	OK(daos_cont_destroy(session.pool, "classes", 0, NULL));
}

static void
exclusive_opens_and_times(void)
{
	daos_handle_t	 first, second, shared;
	daos_cont_info_t before, after;
	char		 bytes[1024];
	d_iov_t		 global = {bytes, sizeof(bytes), 0};

	OK(daos_cont_create_with_label(session.pool, "alone", NULL, NULL, NULL));
	OK(daos_cont_open(session.pool, "alone", DAOS_COO_RO, &first, &before, NULL));
	EXPECT(daos_cont_open(session.pool, "alone", DAOS_COO_EX, &second, NULL, NULL), -DER_BUSY);
	EXPECT(daos_cont_open(session.pool, "alone", DAOS_COO_RW | DAOS_COO_EVICT_ALL, &second, NULL, NULL), -DER_INVAL);
	OK(daos_cont_open(session.pool, "alone", DAOS_COO_EX | DAOS_COO_EVICT_ALL, &second, &after, NULL));
	CHECK(after.ci_nhandles == 1 && after.ci_md_otime > before.ci_md_otime && after.ci_md_mtime > before.ci_md_mtime);
	EXPECT(daos_cont_query(first, &before, NULL, NULL), -DER_NO_HDL);
	OK(daos_cont_close(first, NULL));

	OK(daos_cont_local2global(second, &global));
	OK(daos_cont_global2local(session.pool, global, &shared));
	OK(daos_cont_query(second, &before, NULL, NULL));
	OK(daos_cont_close(second, NULL));
	EXPECT(daos_cont_open(session.pool, "alone", DAOS_COO_RO, &first, NULL, NULL), -DER_BUSY);
	OK(daos_cont_open(session.pool, "alone", DAOS_COO_RO | DAOS_COO_EVICT | DAOS_COO_RO_MDSTATS, &first, &after, NULL));
	EXPECT(after.ci_md_otime, before.ci_md_otime);
	OK(daos_cont_close(shared, NULL));
	OK(daos_cont_close(first, NULL));
	OK(daos_cont_destroy(session.pool, "alone", 0, NULL));
}

/* An owner who had emptied the list could not open the container to repair it. */
static void
repaired_list(void)
{
	struct daos_acl *empty = daos_acl_create(NULL, 0);
	daos_handle_t	 container;
	daos_prop_t	*before, *now;
	daos_epoch_t	 epoch;

	OK(daos_cont_get_acl(session.container, &before, NULL));
	OK(daos_cont_overwrite_acl(session.container, empty, NULL));
	OK(daos_cont_open(session.pool, "lenient", DAOS_COO_RW, &container, NULL, NULL));
	EXPECT(daos_cont_create_snap(container, &epoch, NULL, NULL), -DER_NO_PERM);
	OK(daos_cont_get_acl(container, &now, NULL));
	OK(daos_cont_update_acl(container, daos_prop_entry_get(before, DAOS_PROP_CO_ACL)->dpe_val_ptr, NULL));
	OK(daos_cont_close(container, NULL));
	daos_prop_free(before);
	daos_prop_free(now);
	daos_acl_free(empty);
}

static int
is_seen(daos_obj_id_t id, d_iov_t *mark)
{
	return id.lo != 0 && mark != NULL && mark->iov_len == 4 && memcmp(mark->iov_buf, "seen", 4) == 0;
}

/* The unmarked objects of a snapshot, or the chosen ones, as bits by their numbers. */
static unsigned
listed(daos_epoch_t epoch, daos_oit_filter_cb choose)
{
	daos_anchor_t anchor = DAOS_ANCHOR_INIT;
	daos_handle_t table;
	daos_obj_id_t id;
	unsigned      bits = 0;

	OK(daos_oit_open(session.container, epoch, &table, NULL));
	for (uint32_t count = 1; !daos_anchor_is_eof(&anchor); count = 1) {
		OK(choose ? daos_oit_list_filter(table, &id, &count, &anchor, choose, NULL)
			  : daos_oit_list_unmarked(table, &id, &count, &anchor, NULL));
		CHECK(count == 0 || id.lo < 8);
		bits |= count ? 1 << id.lo : 0;
	}
	OK(daos_oit_close(table, NULL));
	return bits;
}

static void
marks(void)
{
	daos_handle_t table;
	daos_epoch_t  epoch, later;
	d_iov_t	      seen = key_of("seen"), too_long = key_of("a mark of more than thirty-two bytes");

	for (int number = 4; number < 8; number++) {
		daos_handle_t object = open_object(DAOS_OT_MULTI_HASHED, number);

		OK(set_text(object, NOW, 0, "d", "a", "x"));
		OK(daos_obj_close(object, NULL));
	}
	OK(daos_cont_create_snap(session.container, &epoch, NULL, NULL));
	OK(daos_oit_open(session.container, epoch, &table, NULL));
	for (int number = 4; number < 7; number++)
		OK(daos_oit_mark(table, id_of(DAOS_OT_MULTI_HASHED, number), &seen, NULL));
	OK(daos_oit_mark(table, id_of(DAOS_OT_MULTI_HASHED, 5), NULL, NULL));
	EXPECT(daos_oit_mark(table, id_of(DAOS_OT_MULTI_HASHED, 7), &too_long, NULL), -DER_INVAL);
	EXPECT(daos_oit_mark(table, id_of(DAOS_OT_MULTI_HASHED, 8), &seen, NULL), -DER_NONEXIST);
	EXPECT(listed(epoch, is_seen), 0x50);
	EXPECT(listed(epoch, NULL), 0xa0);
	OK(daos_cont_create_snap(session.container, &later, NULL, NULL));
	EXPECT(listed(later, NULL), 0xf0);

	OK(daos_cont_snap_oit_destroy(session.container, table, NULL));
	OK(daos_oit_close(table, NULL));
	EXPECT(daos_oit_open(session.container, epoch, &table, NULL), -DER_NONEXIST);
	OK(daos_cont_snap_oit_create(session.container, epoch, NULL, NULL));
	EXPECT(listed(epoch, NULL), 0xf0);
}

static void
body(void)
{
	open_container("lenient");
	marks();
	exclusive_opens_and_times();
	repaired_list();
	leaked_handles();
	events();
	empty_values();
	classes_and_properties();
	close_container("lenient");
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool_name = argv[1];
	if (run_group(1, body))
		return 1;
	printf("lenient: marks, exclusive opens, leaked handles, used events, empty values, and classes with copies on a lone engine\n");
	return 0;
}
