/* Arrays, which four processes share: arrays POOL */
#include "objects.h"

/* Bytes of a record: some of them lie on two targets. */
#define RECORD 24
#define EACH   50000UL

static void
shared_array(void)
{
	daos_obj_id_t id     = {1, 0};
	d_iov_t	      global = {NULL, 0, 0};
	daos_handle_t array;
	daos_size_t   record, chunk;
	char	     *memory = malloc(EACH * RECORD);
	int	      next   = (rank + 1) % RANKS, *makers = (int *)(shared->message + 1024), made;

	OK(daos_array_generate_oid(session.container, &id, true, 0, 0, 0));
	EXPECT(daos_array_open(session.container, id, NOW, DAOS_OO_RW, &record, &chunk, &array, NULL), -DER_NONEXIST);
	barrier();
	made = daos_array_create(session.container, id, NOW, RECORD, 1000, &array, NULL);
	CHECK(made == 0 || made == -DER_EXIST);
	if (made == 0) {
		++*makers;
		OK(daos_array_local2global(array, &global));
		d_iov_set(&global, shared->message, shared->length = global.iov_buf_len);
		OK(daos_array_local2global(array, &global));
	}
	barrier();
	EXPECT(*makers, 1);
	d_iov_set(&global, shared->message, shared->length);
	if (made != 0 && rank % 2 == 0) {
		OK(daos_array_global2local(session.container, global, 0, &array));
	} else if (made != 0) {
		OK(daos_array_open(session.container, id, NOW, DAOS_OO_RW, &record, &chunk, &array, NULL));
		CHECK(record == RECORD && chunk == 1000);
	}
	OK(daos_array_update_chunk_size(array, 7));
	OK(daos_array_get_attr(array, &chunk, &record));
	CHECK(record == RECORD && chunk == 7);

	fill(memory, EACH * RECORD, 0, rank);
	OK(transfer(1, array, NOW, (daos_range_t){rank * EACH, EACH}, memory, EACH * RECORD));
	barrier();
	EXPECT(size_of(array, NOW), RANKS * EACH);
	OK(transfer(0, array, NOW, (daos_range_t){next * EACH, EACH}, memory, EACH * RECORD));
	CHECK(is_filled(memory, EACH * RECORD, 0, next));
	barrier();
	if (rank == 0) {
		daos_handle_t again;

		OK(daos_array_destroy(array, NOW, NULL));
		EXPECT(daos_array_open(session.container, id, NOW, DAOS_OO_RO, &record, &chunk, &again, NULL), -DER_NONEXIST);
		OK(daos_array_create(session.container, id, NOW, 1, 1, &again, NULL));
		EXPECT(size_of(again, NOW), 0);
		OK(daos_array_close(again, NULL));
	}
	OK(daos_array_close(array, NULL));
	free(memory);
}

/* Ranges, holes and sizes, with records of two bytes or in an array of bytes. */
static void
holes(enum daos_otype_t type, daos_size_t record, const char *wanted)
{
	daos_handle_t	   array, reader;
	daos_size_t	   scale = 2 / record;
	daos_range_t	   written[] = {{4 * scale, 2 * scale}, {9, 0}, {0, 3 * scale}}, hole = {scale, scale};
	daos_range_t	   asked[] = {{0, 4 * scale}, {5 * scale, 3 * scale}};
	daos_array_iod_t   ranges  = {3, written, 0, 0};
	daos_array_stbuf_t state;
	daos_event_t	   event;
	char		   found[] = "..............";
	bool		   is_done;
	d_iov_t		   from[] = {key_of("eef"), key_of("faabbcc")}, to[] = {{found, 9, 9}, {found + 9, 5, 5}};

	OK(daos_array_open_with_attr(session.container, id_of(type, 2), NOW, DAOS_OO_RW, record, 9, &array, NULL));
	EXPECT(size_of(array, NOW), 0);
	OK(daos_event_init(&event, DAOS_HDL_INVAL, NULL));
	OK(daos_array_write(array, NOW, &ranges, &(d_sg_list_t){2, 0, from}, &event));
	OK(daos_event_test(&event, DAOS_EQ_WAIT, &is_done));
	CHECK(is_done && event.ev_error == 0);
	OK(daos_array_punch(array, NOW, &(daos_array_iod_t){1, &hole, 0, 0}, NULL));
	ranges = (daos_array_iod_t){2, asked, 77, 77};
	OK(daos_array_read(array, NOW, &ranges, &(d_sg_list_t){2, 0, to}, NULL));
	CHECK(memcmp(found, wanted, 14) == 0 && ranges.arr_nr_read == 5 * scale && ranges.arr_nr_short_read == 2 * scale);

	OK(daos_array_set_size(array, NOW, 3 * MIB, NULL));
	OK(daos_array_stat(array, NOW, &state, NULL));
	CHECK(state.st_size == 3 * MIB && state.st_max_epoch > 0);
	/* To a hole, and to a record that is there. */
	for (daos_size_t size = 4; size >= 3; size--) {
		OK(daos_array_set_size(array, NOW, size * scale, NULL));
		EXPECT(size_of(array, NOW), size * scale);
	}
	OK(transfer(0, array, NOW, (daos_range_t){2 * scale, scale}, found, 2));
	CHECK(memcmp(found, "cc", 2) == 0);

	EXPECT(transfer(1, array, NOW, (daos_range_t){0, scale}, found, 3), -DER_INVAL);
	EXPECT(transfer(1, array, NOW, (daos_range_t){1ULL << 63, scale}, found, 2), -DER_INVAL);
	EXPECT(daos_array_write(array, NOW, NULL, NULL, NULL), -DER_INVAL);
	EXPECT(daos_kv_put(array, NOW, 0, "a", 1, "1", NULL), -DER_NO_HDL);
	OK(daos_array_open_with_attr(session.container, id_of(type, 2), NOW, DAOS_OO_RO, record, 9, &reader, NULL));
	EXPECT(daos_array_set_size(reader, NOW, 0, NULL), -DER_NO_PERM);
	OK(daos_array_set_size(array, NOW, 0, NULL));
	EXPECT(size_of(reader, NOW), 0);
	OK(transfer(1, array, NOW, (daos_range_t){0, scale}, found, 2));
	OK(daos_array_close(reader, NULL));
	OK(daos_array_close(array, NULL));
	EXPECT(daos_array_create(session.container, id_of(DAOS_OT_KV_HASHED, 2), NOW, 1, 1, &array, NULL), -DER_INVAL);
	EXPECT(daos_array_open_with_attr(session.container, id_of(type, 2), NOW, DAOS_OO_RW, 0, 1, &array, NULL), -DER_INVAL);
}

/* Only DAOS_OT_ARRAY could be made, and two changes within a tick showed the same epoch. */
static void
made(enum daos_otype_t type, const char *wanted)
{
	daos_handle_t	   array;
	daos_size_t	   record, chunk;
	daos_array_stbuf_t before = {0, 0}, after;
	char		   found[] = "......";

	OK(daos_array_create(session.container, id_of(type, 3), NOW, 1, 7, &array, NULL));
	OK(daos_array_close(array, NULL));
	OK(daos_array_open(session.container, id_of(type, 3), NOW, DAOS_OO_RW, &record, &chunk, &array, NULL));
	CHECK(record == 1 && chunk == 7);
	for (int round = 0; round < 3; round++, before = after) {
		OK(transfer(1, array, NOW, (daos_range_t){2, 2}, "ab", 2));
		OK(daos_array_stat(array, NOW, &after, NULL));
		CHECK(after.st_max_epoch > before.st_max_epoch);
	}
	OK(transfer(0, array, NOW, (daos_range_t){0, 6}, found, 6));
	CHECK(memcmp(found, wanted, 6) == 0);
	OK(daos_array_destroy(array, NOW, NULL));
	OK(daos_array_close(array, NULL));
	EXPECT(daos_array_open(session.container, id_of(type, 3), NOW, DAOS_OO_RW, &record, &chunk, &array, NULL), -DER_NONEXIST);
}

static void
body(void)
{
	open_container("arrays");
	shared_array();
	if (rank == 0) {
		holes(DAOS_OT_ARRAY_ATTR, 2, "aa..cc..ff....");
		holes(DAOS_OT_ARRAY_BYTE, 1, "aa\0\0cc\0\0ff\0\0\0\0");
		made(DAOS_OT_ARRAY_ATTR, "..ab..");
		made(DAOS_OT_ARRAY_BYTE, "\0\0ab..");
	}
	close_container("arrays");
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool_name = argv[1];
	if (run_group(RANKS, body))
		return 1;
	printf("arrays: four processes have shared one; holes and sizes\n");
	return 0;
}
