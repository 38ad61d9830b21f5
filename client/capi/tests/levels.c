/* The first use of a class with more copies than the pool has, within a transaction: levels POOL */
#include "objects.h"

static void
body(void)
{
	daos_obj_id_t id = {1, 0};
	daos_handle_t object, transaction;

	open_container("levels");
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_MULTI_HASHED, OC_RP_2G1, 0, 0));
	OK(daos_tx_open(session.container, &transaction, 0, NULL));
	OK(daos_obj_open(session.container, id, DAOS_OO_RW, &object, NULL));
	OK(set_text(object, transaction, 0, "d", "a", "first"));
	OK(daos_tx_commit(transaction, NULL));
	OK(daos_tx_close(transaction, NULL));
	CHECK(has_text(object, NOW, "d", "a", "first"));
	OK(daos_obj_close(object, NULL));

	/* The pool has too few engines for this class. */
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_MULTI_HASHED, OC_RP_6G1, 0, 0));
	OK(daos_obj_open(session.container, id, DAOS_OO_RW, &object, NULL));
	CHECK(set_text(object, NOW, 0, "d", "a", "refused") < 0);
	OK(daos_obj_close(object, NULL));
	close_container("levels");
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool_name = argv[1];
	return run_group(1, body);
}
