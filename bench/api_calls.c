/* The calls of src/bin/api_calls.rs through the C interface: api_calls POOL CONTAINER kv-put|kv-get|array-write BYTES COUNT */
#include "../client/capi/tests/objects.h"

#define KEYS   1000
#define PLACES 64

static double
seconds(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec + now.tv_nsec / 1e9;
}

int
main(int argc, char **argv)
{
	CHECK(argc == 6);
	daos_size_t   bytes = atol(argv[4]), count = atol(argv[5]), size = bytes;
	int	      puts = strcmp(argv[3], "kv-put") == 0, gets = strcmp(argv[3], "kv-get") == 0;
	char	     *value = memset(malloc(bytes), 7, bytes), key[24];
	daos_handle_t kv, array;
	double	      begun;

	OK(daos_init());
	OK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, argv[2], DAOS_COO_RW, &session.container, NULL, NULL));
	kv = open_object(DAOS_OT_KV_HASHED, 1);
	OK(daos_array_open_with_attr(session.container, id_of(DAOS_OT_ARRAY_BYTE, 1), NOW, DAOS_OO_RW, 1, MIB, &array, NULL));
	begun = seconds();
	for (daos_size_t number = 0; number < count; number++) {
		snprintf(key, sizeof(key), "%lu", number % KEYS);
		if (puts)
			OK(daos_kv_put(kv, NOW, 0, key, bytes, value, NULL));
		else if (gets)
			OK(daos_kv_get(kv, NOW, DAOS_COND_KEY_GET, key, &size, value, NULL));
		else
			OK(transfer(1, array, NOW, (daos_range_t){number % PLACES * bytes, bytes}, value, bytes));
	}
	printf("%.0f\n", count / (seconds() - begun));
	return daos_fini() != 0;
}
