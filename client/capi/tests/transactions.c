/* Transactions: transactions POOL [killed]   With the last word the engine may be killed, and the processes work for six seconds. */
#include "objects.h"

static int	     engine_is_killed;
static daos_handle_t kv, object, array;

/* Counts up in a store, an object and an array, which must always agree. */
static int
count_up(daos_handle_t transaction)
{
	uint64_t    numbers[3] = {0, 0, 0};
	daos_size_t size       = 8;
	daos_key_t  dkey       = key_of("count");
	daos_iod_t  one	       = item(dkey, 8, 0, NULL);
	int	    result;

	LIST(list, piece, &numbers[1], 8);
	if ((result = daos_kv_get(kv, transaction, 0, "count", &size, &numbers[0], NULL)) ||
	    (result = daos_obj_fetch(object, transaction, 0, &dkey, 1, &one, &list, NULL, NULL)) ||
	    (result = transfer(0, array, transaction, (daos_range_t){MIB / 8, 1}, &numbers[2], 8)))
		return result;
	CHECK(numbers[0] == numbers[1] && numbers[1] == numbers[2]);
	numbers[1]++, one.iod_size = piece.iov_len = 8;
	if ((result = daos_kv_put(kv, transaction, 0, "count", 8, &numbers[1], NULL)) ||
	    (result = daos_obj_update(object, transaction, 0, &dkey, 1, &one, &list, NULL)) ||
	    (result = transfer(1, array, transaction, (daos_range_t){MIB / 8, 1}, &numbers[1], 8)))
		return result;
	return daos_tx_commit(transaction, NULL);
}

static void
rivals(void)
{
	uint64_t   *commits = (uint64_t *)shared->message, counted;
	daos_size_t size    = 8;
	time_t	    end	    = time(NULL) + (engine_is_killed ? 6 : 0);

	for (int round = 0; round < 25 || time(NULL) < end; round++) {
		daos_handle_t transaction;
		int	      result;

		OK(daos_tx_open(session.container, &transaction, DAOS_TF_ZERO_COPY, NULL));
		while ((result = count_up(transaction)) == -DER_TX_RESTART)
			OK(daos_tx_restart(transaction, NULL));
		OK(result);
		OK(daos_tx_close(transaction, NULL));
		__atomic_fetch_add(commits, 1, __ATOMIC_SEQ_CST);
		usleep(engine_is_killed ? 5000 : 0);
	}
	barrier();
	OK(daos_kv_get(kv, NOW, 0, "count", &size, &counted, NULL));
	EXPECT(counted, *commits);
	barrier();
}

static void
states(void)
{
	daos_handle_t transaction, then;
	daos_epoch_t  epoch;
	char	     *large = calloc(1, MIB);

	OK(daos_tx_open(session.container, &transaction, 0, NULL));
	CHECK(has_text(object, transaction, "read", "a", ""));
	OK(set_text(object, transaction, DAOS_COND_DKEY_INSERT, "written", "a", "1"));
	CHECK(has_text(object, transaction, "written", "a", ""));
	OK(set_text(object, NOW, 0, "read", "b", "other"));
	EXPECT(daos_tx_commit(transaction, NULL), -DER_TX_RESTART);
	EXPECT(set_text(object, transaction, 0, "written", "a", "2"), -DER_TX_RESTART);
	CHECK(has_text(object, NOW, "written", "a", ""));
	OK(daos_tx_restart(transaction, NULL));
	EXPECT(set_text(object, transaction, DAOS_COND_DKEY_INSERT, "read", "a", "0"), -DER_EXIST);
	OK(set_text(object, transaction, 0, "written", "a", "3"));
	EXPECT(daos_tx_hdl2epoch(transaction, &epoch), -DER_UNINIT);
	OK(daos_tx_commit(transaction, NULL));
	EXPECT(daos_tx_commit(transaction, NULL), -DER_ALREADY);
	EXPECT(daos_tx_abort(transaction, NULL), -DER_NO_PERM);
	EXPECT(set_text(object, transaction, 0, "written", "a", "4"), -DER_NO_PERM);
	OK(daos_tx_hdl2epoch(transaction, &epoch));
	OK(daos_tx_close(transaction, NULL));
	OK(set_text(object, NOW, 0, "written", "a", "5"));
	EXPECT(daos_tx_open_snap(session.container, epoch + 60000, &then, NULL), -DER_INVAL);
	OK(daos_tx_open_snap(session.container, epoch, &then, NULL));
	CHECK(has_text(object, then, "written", "a", "3"));
	OK(daos_tx_close(then, NULL));
	EXPECT(daos_tx_close(then, NULL), -DER_NO_HDL);
	OK(set_text(object, NOW, 0, "written", "a", "3"));

	/* Given up, too large, closed, read-only, and with a bad argument: none of them punches. */
	for (int way = 0; way < 5; way++) {
		OK(daos_tx_open(session.container, &transaction, way == 3 ? DAOS_TF_RDONLY : 0, NULL));
		EXPECT(daos_obj_punch(object, transaction, 0, NULL), way == 3 ? -DER_NO_PERM : 0);
		if (way == 0)
			OK(daos_tx_abort(transaction, NULL));
		if (way == 1)
			EXPECT(daos_kv_put(kv, transaction, 0, "large", MIB, large, NULL), -DER_REC2BIG);
		if (way == 4)
			EXPECT(daos_kv_put(kv, transaction, 0, NULL, 1, large, NULL), -DER_INVAL);
		if (way != 2)
			EXPECT(daos_tx_commit(transaction, NULL), way == 3 ? 0 : -DER_NO_PERM);
		OK(daos_tx_close(transaction, NULL));
		CHECK(has_text(object, NOW, "written", "a", "3"));
	}
	EXPECT(daos_tx_open(session.container, &transaction, 4, NULL), -DER_INVAL);
	free(large);
}

/* Changes of one transaction build on each other, although its reads do not show them. */
static void
order(void)
{
	daos_handle_t transaction, made;
	daos_key_t    dkey = key_of("records");
	daos_recx_t   runs[] = {{0, 2}, {0, 1}};
	daos_iod_t    written = item(dkey, 4, 1, runs), removed = item(dkey, 0, 1, runs + 1);
	char	      found[] = "........";

	LIST(list, piece, (void *)"abcdefgh", 8);
	OK(daos_tx_open(session.container, &transaction, 0, NULL));
	OK(daos_obj_punch_akeys(object, transaction, 0, &dkey, 1, &dkey, NULL));
	OK(daos_obj_update(object, transaction, 0, &dkey, 1, &written, &list, NULL));
	OK(daos_obj_update(object, transaction, 0, &dkey, 1, &removed, NULL, NULL));
	OK(daos_array_create(session.container, id_of(DAOS_OT_ARRAY, 2), transaction, 1, 1, &made, NULL));
	OK(transfer(1, made, transaction, (daos_range_t){0, 8}, piece.iov_buf, 8));
	OK(daos_array_set_size(made, transaction, 3, NULL));
	OK(daos_array_destroy(array, transaction, NULL));
	OK(daos_kv_destroy(kv, transaction, NULL));
	OK(daos_tx_commit(transaction, NULL));
	OK(daos_tx_close(transaction, NULL));
	OK(transfer(0, made, NOW, (daos_range_t){0, 4}, found, 4));
	piece.iov_buf = found;
	OK(daos_obj_fetch(object, NOW, 0, &dkey, 1, &written, &list, NULL, NULL));
	CHECK(strcmp(found, "abc.efgh") == 0 && size_of(made, NOW) == 3 && size_of(array, NOW) == 0);
	EXPECT(daos_kv_remove(kv, NOW, DAOS_COND_KEY_REMOVE, "count", NULL), -DER_NONEXIST);
	OK(daos_array_close(made, NULL));
}

static void
body(void)
{
	open_container("transactions");
	kv = open_object(DAOS_OT_KV_HASHED, 1), object = open_object(DAOS_OT_MULTI_HASHED, 1);
	OK(daos_array_open_with_attr(session.container, id_of(DAOS_OT_ARRAY_ATTR, 1), NOW, DAOS_OO_RW, 8, 1, &array, NULL));
	rivals();
	/* A restart of the engine is a conflict. */
	if (rank == 0 && !engine_is_killed) {
		states();
		order();
	}
	OK(daos_kv_close(kv, NULL));
	OK(daos_obj_close(object, NULL));
	OK(daos_array_close(array, NULL));
	close_container("transactions");
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2 || argc == 3);
	pool_name = argv[1], engine_is_killed = argc == 3;
	if (run_group(RANKS, body))
		return 1;
	printf("transactions: four processes have counted in three objects\n");
	return 0;
}
