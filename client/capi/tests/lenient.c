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
body(void)
{
	open_container("lenient");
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
	printf("lenient: leaked handles, used events, empty values, and classes with copies on a lone engine\n");
	return 0;
}
