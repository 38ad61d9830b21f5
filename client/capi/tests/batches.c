/* Requests of events wait for a batch only after a take that left finished events in their queue: batches POOL CONTAINER
 *
 * A process launches puts, takes the last finished event in one of three ways, and is stopped. Another process must find the keys. */
#include "support.h"

#define PUTS 12

enum way { POLL, TEST, FINI, WAYS };

static struct session session;
static daos_handle_t  kv;

static void
open_store(const char *pool, const char *container)
{
	daos_obj_id_t id = {.lo = 1};

	OK(daos_init());
	OK(daos_pool_connect(pool, NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, container, DAOS_COO_RW, &session.container, NULL, NULL));
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_KV_HASHED, OC_S1, 0, 0));
	OK(daos_kv_open(session.container, id, DAOS_OO_RW, &kv, NULL));
}

static const char *
key_of(enum way way, int number)
{
	static char key[32];

	snprintf(key, sizeof(key), "%d-%d", way, number);
	return key;
}

static int
is_stored(const char *key)
{
	daos_size_t size = 0;

	OK(daos_kv_get(kv, DAOS_TX_NONE, 0, key, &size, NULL, NULL));
	return size > 0;
}

static void
launch_and_stop(enum way way)
{
	daos_event_t  taken, finished, events[PUTS], *done;
	daos_handle_t queue;
	bool	      is_done;

	OK(daos_eq_create(&queue));
	OK(daos_event_init(&finished, queue, NULL));
	OK(daos_kv_put(kv, DAOS_TX_NONE, 0, "first", 1, "x", &finished));
	OK(daos_event_init(&taken, queue, NULL));
	OK(daos_kv_put(kv, DAOS_TX_NONE, 0, "second", 1, "x", &taken));
	/* A blocking call moves the events forward, and leaves them in their queue. */
	while (daos_eq_query(queue, DAOS_EQR_COMPLETED, 0, NULL) < 2)
		is_stored("first");
	OK(daos_event_fini(&taken));
	for (int i = 0; i < PUTS; i++) {
		OK(daos_event_init(&events[i], queue, NULL));
		OK(daos_kv_put(kv, DAOS_TX_NONE, 0, key_of(way, i), 1, "x", &events[i]));
	}
	if (way == POLL)
		EXPECT(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &done), 1);
	else if (way == TEST)
		OK(daos_event_test(&finished, DAOS_EQ_WAIT, &is_done));
	else
		OK(daos_event_fini(&finished));
	raise(SIGSTOP);
	for (int i = 0; i < PUTS; i++) {
		EXPECT(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &done), 1);
		OK(done->ev_error);
	}
	OK(daos_eq_destroy(queue, 0));
}

int
main(int argc, char **argv)
{
	pid_t writer;
	int   status, missing = 0;

	CHECK(argc == 3);
	writer = fork();
	CHECK(writer >= 0);
	open_store(argv[1], argv[2]);
	for (enum way way = 0; way < WAYS; way++) {
		int tries = 500;

		if (writer == 0) {
			launch_and_stop(way);
			continue;
		}
		CHECK(waitpid(writer, &status, WUNTRACED) == writer && WIFSTOPPED(status));
		for (int i = 0; i < PUTS; i++) {
			while (!is_stored(key_of(way, i)) && tries-- > 0)
				usleep(10000);
			missing += !is_stored(key_of(way, i));
		}
		OK(kill(writer, SIGCONT));
	}
	OK(daos_fini());
	CHECK(writer == 0 || (waitpid(writer, &status, 0) == writer && status == 0));
	EXPECT(missing, 0);
	return 0;
}
