/* Checks what Python has stored, and answers: exchange POOL CONTAINER ID_OF_A_STORE   Prints the ID of its array. */
#include "objects.h"

int
main(int argc, char **argv)
{
	daos_obj_id_t id;
	daos_handle_t kv, object, array;
	daos_key_t    dkey = key_of("d");
	daos_iod_t    pairs = item(key_of("pairs"), DAOS_REC_ANY, 1, &(daos_recx_t){3, 2});
	char	      found[16] = "";
	daos_size_t   size	= sizeof(found);

	LIST(list, piece, found, 4);
	CHECK(argc == 4);
	OK(daos_init());
	OK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, argv[2], DAOS_COO_RW, &session.container, NULL, NULL));
	/* Another process makes the alias, so this one has to look for it. */
	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (fork() == 0)
		_exit(daos_obj_id_parse(argv[3], (daos_obj_id_t *)shared->message) != 0);
	wait(NULL);
	memcpy(&id, shared->message, sizeof(id));
	EXPECT(daos_kv_open(session.container, (daos_obj_id_t){id.lo + 1, id.hi}, DAOS_OO_RW, &kv, NULL), -DER_NONEXIST);
	OK(daos_kv_open(session.container, id, DAOS_OO_RW, &kv, NULL));
	OK(daos_kv_get(kv, NOW, 0, "question", &size, found, NULL));
	OK(daos_kv_put(kv, NOW, 0, "answer", size, found, NULL));
	OK(daos_kv_put(open_object(DAOS_OT_KV_HASHED, 4), NOW, 0, "by number", size, found, NULL));

	object = open_object(DAOS_OT_MULTI_HASHED, 5);
	CHECK(has_text(object, NOW, "d", "single", "from Python"));
	OK(set_text(object, NOW, 0, "d", "answer", "from C"));
	OK(daos_obj_fetch(object, NOW, 0, &dkey, 1, &pairs, &list, NULL, NULL));
	pairs.iod_name = key_of("copy");
	OK(daos_obj_update(object, NOW, 0, &dkey, 1, &pairs, &list, NULL));

	OK(daos_array_open_with_attr(session.container, id_of(DAOS_OT_ARRAY_BYTE, 6), NOW, DAOS_OO_RO, 1, 1, &array, NULL));
	OK(transfer(0, array, NOW, (daos_range_t){MIB - 4, 8}, found, 8));
	OK(daos_array_create(session.container, id = id_of(DAOS_OT_ARRAY, 6), NOW, 4, 100, &array, NULL));
	OK(transfer(1, array, NOW, (daos_range_t){10, 2}, found, 8));
	printf("%lu.%lu\n", id.hi, id.lo);
	return daos_fini() != 0;
}
