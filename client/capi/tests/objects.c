/* Object IDs, key-value stores, and objects with dkeys and akeys: objects POOL */
#include "objects.h"

static void
ids(void)
{
	daos_obj_id_t id = {7, ~0ULL}, parsed;
	daos_handle_t object;
	char	      text[64];

	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_MULTI_UINT64, OC_RP_2G4, 0, 0));
	CHECK(id.lo == 7 && id.hi == 0x04080004ffffffffULL && daos_obj_id2class(id) == OC_RP_2G4);
	CHECK(daos_is_dkey_uint64(id) && daos_is_akey_uint64(id) && !daos_is_kv(id) && !daos_is_array(id));
	snprintf(text, sizeof(text), "%lu.%lu", id.hi, id.lo);
	OK(daos_obj_id_parse(text, &parsed));
	CHECK(parsed.hi == id.hi && parsed.lo == id.lo);
	EXPECT(daos_obj_id_parse("7", &parsed), -DER_INVAL);
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_MULTI_HASHED, 0, 0, 0));
	EXPECT(daos_obj_id2class(id), OC_S1);
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_KV_HASHED, 0, DAOS_OCH_RDD_DEF, 0));
	EXPECT(daos_obj_id2class(id), OC_SX);
	OK(daos_obj_generate_oid(session.container, &id, DAOS_OT_ARRAY, 0, DAOS_OCH_SHD_TINY, 0));
	EXPECT(daos_obj_id2class(id), OC_S1);
	EXPECT(daos_obj_generate_oid(session.container, &id, DAOS_OT_OIT, 0, 0, 0), -DER_INVAL);
	EXPECT(daos_obj_generate_oid(session.container, &id, DAOS_OT_ARRAY, 77, 0, 0), -DER_INVAL);
	EXPECT(daos_obj_generate_oid(session.pool, &id, DAOS_OT_ARRAY, 0, 0, 0), -DER_NO_HDL);
	EXPECT(daos_obj_open(session.container, DAOS_OBJ_NIL, DAOS_OO_RW, &object, NULL), -DER_INVAL);
	EXPECT(daos_kv_open(session.container, id, DAOS_OO_RW, &object, NULL), -DER_INVAL);
	OK(daos_oclass_id2name(OC_EC_16P3G32, text));
	CHECK(strcmp(text, "EC_16P3G32") == 0 && daos_oclass_name2id("RP_6GX") == OC_RP_6GX);
	EXPECT(daos_oclass_id2name(OC_UNKNOWN, text), -DER_INVAL);
	snprintf(text, sizeof(text), DF_RC, DP_RC(-DER_EXIST));
	CHECK(strcmp(text, "DER_EXIST(-1004): 'exists already'") == 0);
}

/* Counts keys from an anchor on, three at a time. With a dkey they are its akeys. */
static int
count_from(daos_handle_t object, daos_handle_t when, daos_key_t *dkey, daos_anchor_t anchor)
{
	char		buffer[400];
	daos_key_desc_t lengths[3];
	int		total = 0;

	while (!daos_anchor_is_eof(&anchor)) {
		uint32_t count = 3;
		size_t	 bytes = 0;

		LIST(list, piece, buffer, sizeof(buffer));
		OK(dkey == NULL ? daos_obj_list_dkey(object, when, &count, lengths, &list, &anchor, NULL)
				: daos_obj_list_akey(object, when, dkey, &count, lengths, &list, &anchor, NULL));
		for (uint32_t i = 0; i < count; i++)
			bytes += lengths[i].kd_key_len;
		CHECK(count <= 3 && bytes == piece.iov_len);
		total += count;
	}
	return total;
}

static int
count_keys(daos_handle_t object, daos_key_t *dkey)
{
	daos_anchor_t anchor;

	daos_anchor_init(&anchor, 0);
	return count_from(object, NOW, dkey, anchor);
}

/* What can be stored can be listed. */
static void
long_keys(void)
{
	daos_handle_t	kv = open_object(DAOS_OT_KV_HASHED, 9), document = open_object(DAOS_OT_MULTI_HASHED, 9);
	static char	key[8002], found[3 * 8000];
	daos_key_desc_t lengths[3];
	daos_key_t	dkey = key_of("d");

	memset(key, 'k', 8001);
	EXPECT(daos_kv_put(kv, NOW, 0, key, 1, "x", NULL), -DER_KEY2BIG);
	EXPECT(set_text(document, NOW, 0, key, "a", "x"), -DER_KEY2BIG);
	EXPECT(set_text(document, NOW, 0, "d", key, "x"), -DER_KEY2BIG);
	key[8000] = 0;
	for (key[0] = 'a'; key[0] < 'd'; key[0]++) {
		OK(daos_kv_put(kv, NOW, 0, key, 1, "x", NULL));
		OK(set_text(document, NOW, 0, key, "a", "x"));
		OK(set_text(document, NOW, 0, "d", key, "x"));
	}
	for (int way = 0; way < 3; way++) {
		daos_anchor_t anchor = DAOS_ANCHOR_INIT;
		uint32_t      total  = 0;

		while (!daos_anchor_is_eof(&anchor)) {
			uint32_t count = 3;

			LIST(list, piece, found, sizeof(found));
			OK(way == 0   ? daos_kv_list(kv, NOW, &count, lengths, &list, &anchor, NULL)
			   : way == 1 ? daos_obj_list_dkey(document, NOW, &count, lengths, &list, &anchor, NULL)
				      : daos_obj_list_akey(document, NOW, &dkey, &count, lengths, &list, &anchor, NULL));
			total += count;
		}
		EXPECT(total, way == 1 ? 4 : 3);
	}
	OK(daos_kv_close(kv, NULL));
	OK(daos_obj_close(document, NULL));
}

static void
stores(void)
{
	daos_handle_t	kv = open_object(DAOS_OT_KV_HASHED, 1), reader;
	char	       *large = malloc(3 * MIB), found[8], key[300];
	daos_size_t	size;
	daos_anchor_t	anchor = DAOS_ANCHOR_INIT;
	daos_key_desc_t length;
	uint32_t	count = 1;

	EXPECT(daos_kv_put(kv, NOW, DAOS_COND_KEY_UPDATE, "a", 1, "0", NULL), -DER_NONEXIST);
	OK(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, "a", 1, "1", NULL));
	EXPECT(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, "a", 1, "2", NULL), -DER_EXIST);
	OK(daos_kv_put(kv, NOW, DAOS_COND_KEY_UPDATE, "a", 5, "three", NULL));
	OK(daos_kv_get(kv, NOW, 0, "a", &size, NULL, NULL));
	OK(daos_kv_get(kv, NOW, DAOS_COND_KEY_GET, "a", &size, found, NULL));
	CHECK(size == 5 && memcmp(found, "three", 5) == 0);
	size = 4;
	EXPECT(daos_kv_get(kv, NOW, 0, "a", &size, found, NULL), -DER_REC2BIG);
	EXPECT(size, 5);
	EXPECT(daos_kv_get(kv, NOW, DAOS_COND_KEY_GET, "b", &size, found, NULL), -DER_NONEXIST);
	OK(daos_kv_get(kv, NOW, 0, "b", &size, found, NULL));
	EXPECT(size, 0);

	fill(large, size = 3 * MIB, 0, 1);
	OK(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, "large", size, large, NULL));
	memset(large, 0, size);
	OK(daos_kv_get(kv, NOW, 0, "large", &size, large, NULL));
	CHECK(is_filled(large, 3 * MIB, 0, 1));
	EXPECT(daos_kv_put(kv, NOW, 0, "larger", 17 * MIB, large, NULL), -DER_REC2BIG);
	OK(daos_kv_remove(kv, NOW, DAOS_COND_KEY_REMOVE, "large", NULL));
	EXPECT(daos_kv_remove(kv, NOW, DAOS_COND_KEY_REMOVE, "large", NULL), -DER_NONEXIST);
	OK(daos_kv_remove(kv, NOW, 0, "large", NULL));
	OK(daos_kv_put(kv, NOW, 0, "a", 0, NULL, NULL));
	EXPECT(count_keys(kv, NULL), 0);

	/* Keys that do not fit into an anchor, and of which only one fits into the buffer. */
	for (int i = 0; i < 12; i++) {
		snprintf(key, sizeof(key), "%0*d", i % 2 ? 290 : 20, i);
		OK(daos_kv_put(kv, NOW, 0, key, 1, "x", NULL));
	}
	EXPECT(count_keys(kv, NULL), 12);
	LIST(list, piece, found, sizeof(found));
	EXPECT(daos_kv_list(kv, NOW, &count, &length, &list, &anchor, NULL), -DER_KEY2BIG);
	CHECK((length.kd_key_len == 20 || length.kd_key_len == 290) && anchor.da_type == DAOS_ANCHOR_TYPE_ZERO);

	OK(daos_kv_open(session.container, id_of(DAOS_OT_KV_HASHED, 1), DAOS_OO_RO, &reader, NULL));
	EXPECT(daos_kv_destroy(reader, NOW, NULL), -DER_NO_PERM);
	EXPECT(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT | DAOS_COND_KEY_UPDATE, "a", 1, "1", NULL), -DER_INVAL);
	EXPECT(daos_kv_put(kv, NOW, 0, NULL, 1, "1", NULL), -DER_INVAL);
	EXPECT(daos_kv_put(kv, kv, 0, "a", 1, "1", NULL), -DER_NO_HDL);
	OK(daos_kv_destroy(kv, NOW, NULL));
	EXPECT(count_keys(reader, NULL), 0);
	OK(daos_kv_close(reader, NULL));
	OK(daos_kv_close(kv, NULL));
	EXPECT(daos_kv_close(kv, NULL), -DER_NO_HDL);
	free(large);
}

static void
conditions(void)
{
	daos_handle_t object = open_object(DAOS_OT_MULTI_HASHED, 1);
	daos_key_t    dkeys[] = {key_of("d"), key_of("none")}, akeys[] = {key_of("a"), key_of("b")};
	daos_iod_t    both[]  = {item(akeys[0], 1, 0, NULL), item(key_of("c"), 1, 0, NULL)};
	d_iov_t	      pieces[] = {key_of("4"), key_of("5")};
	d_sg_list_t   lists[]  = {{1, 0, &pieces[0]}, {1, 0, &pieces[1]}};

	EXPECT(set_text(object, NOW, DAOS_COND_DKEY_UPDATE, "d", "a", "0"), -DER_NONEXIST);
	OK(set_text(object, NOW, DAOS_COND_DKEY_INSERT, "d", "a", "1"));
	EXPECT(set_text(object, NOW, DAOS_COND_DKEY_INSERT, "d", "b", "0"), -DER_EXIST);
	EXPECT(set_text(object, NOW, DAOS_COND_AKEY_INSERT, "d", "a", "0"), -DER_EXIST);
	EXPECT(set_text(object, NOW, DAOS_COND_AKEY_UPDATE, "d", "b", "0"), -DER_NONEXIST);
	OK(set_text(object, NOW, DAOS_COND_DKEY_UPDATE | DAOS_COND_AKEY_INSERT, "d", "b", "2"));
	EXPECT(daos_obj_update(object, NOW, DAOS_COND_AKEY_UPDATE, dkeys, 2, both, lists, NULL), -DER_NONEXIST);
	CHECK(has_text(object, NOW, "d", "a", "1") && has_text(object, NOW, "d", "c", ""));
	OK(daos_obj_fetch(object, NOW, DAOS_COND_DKEY_FETCH, dkeys, 1, &both[1], NULL, NULL, NULL));
	EXPECT(daos_obj_fetch(object, NOW, DAOS_COND_DKEY_FETCH, &dkeys[1], 1, both, NULL, NULL, NULL), -DER_NONEXIST);
	EXPECT(daos_obj_fetch(object, NOW, DAOS_COND_AKEY_FETCH, dkeys, 2, both, NULL, NULL, NULL), -DER_NONEXIST);
	both[0].iod_flags = DAOS_COND_AKEY_UPDATE, both[1].iod_flags = DAOS_COND_AKEY_INSERT;
	both[0].iod_size = both[1].iod_size = 1;
	OK(daos_obj_update(object, NOW, DAOS_COND_PER_AKEY, dkeys, 2, both, lists, NULL));
	CHECK(has_text(object, NOW, "d", "a", "4") && has_text(object, NOW, "d", "c", "5"));

	OK(set_text(object, NOW, 0, "d", "b", ""));
	EXPECT(daos_obj_punch_akeys(object, NOW, DAOS_COND_PUNCH, dkeys, 2, akeys, NULL), -DER_NONEXIST);
	EXPECT(count_keys(object, dkeys), 2);
	OK(daos_obj_punch_akeys(object, NOW, 0, dkeys, 2, akeys, NULL));
	EXPECT(daos_obj_punch_dkeys(object, NOW, DAOS_COND_PUNCH, 2, dkeys, NULL), -DER_NONEXIST);
	EXPECT(count_keys(object, dkeys), 1);
	OK(daos_obj_punch_dkeys(object, NOW, 0, 2, dkeys, NULL));
	EXPECT(count_keys(object, NULL), 0);

	both[0].iod_size = 2;
	EXPECT(daos_obj_update(object, NOW, 0, dkeys, 1, both, lists, NULL), -DER_REC2BIG);
	EXPECT(daos_obj_update(object, NOW, 0, dkeys, 1, both, NULL, NULL), -DER_INVAL);
	EXPECT(daos_obj_update(object, NOW, 0, NULL, 1, both, lists, NULL), -DER_INVAL);
	EXPECT(daos_obj_update(object, NOW, DAOS_COND_PUNCH, dkeys, 1, &both[1], lists, NULL), -DER_INVAL);
	OK(daos_obj_close(object, NULL));
}

/* Lists the runs of an array one at a time, and compares them. */
static void
expect_runs(daos_handle_t object, daos_key_t *keys, int ascends, int count, const daos_recx_t *wanted)
{
	daos_anchor_t anchor = DAOS_ANCHOR_INIT;

	for (int i = 0; i < count; i++) {
		daos_size_t	   size;
		daos_recx_t	   run;
		daos_epoch_range_t epochs;
		uint32_t	   given = 1;

		OK(daos_obj_list_recx(object, NOW, keys, keys + 1, &size, &given, &run, &epochs, &anchor, ascends, NULL));
		CHECK(given == 1 && size == 2 && epochs.epr_lo > 0 && daos_anchor_is_eof(&anchor) == (i + 1 == count));
		CHECK(memcmp(&run, &wanted[ascends ? i : count - 1 - i], sizeof(run)) == 0);
	}
}

static void
records(void)
{
	daos_handle_t object = open_object(DAOS_OT_MULTI_HASHED, 2);
	daos_key_t    keys[] = {key_of("d"), key_of("pairs")};
	daos_recx_t   written[] = {{1, 3}, {1ULL << 50, 1}}, hole = {2, 1}, asked[] = {{1ULL << 50, 1}, {0, 6}};
	daos_recx_t   left[] = {{1, 1}, {3, 1}, {1ULL << 50, 1}}, many[700];
	daos_iod_t    array  = item(keys[1], 2, 2, written), items[2];
	daos_iom_t    map    = {.iom_flags = DAOS_IOMF_DETAIL};
	char	      found[] = "..............", *large = malloc(20 * MIB);
	/* Pieces of memory end within records. */
	d_iov_t	      from[] = {key_of("aab"), key_of("bccdd")}, to[] = {{found, 5, 0}, {found + 5, 9, 0}};
	d_sg_list_t   source = {2, 0, from}, sink = {2, 0, to};

	/* To remove what is not there does not decide what it will be. */
	OK(daos_obj_punch_akeys(object, NOW, 0, keys, 1, keys + 1, NULL));
	OK(daos_obj_update(object, NOW, DAOS_COND_AKEY_INSERT, keys, 1, &array, &source, NULL));
	EXPECT(daos_obj_update(object, NOW, DAOS_COND_AKEY_INSERT, keys, 1, &array, &source, NULL), -DER_EXIST);
	items[0] = item(keys[1], 0, 1, &hole), items[1] = item(key_of("single"), 3, 0, NULL);
	OK(daos_obj_update(object, NOW, 0, keys, 2, items, (d_sg_list_t[]){{0, 0, NULL}, source}, NULL));
	for (int assumed = 0; assumed < 4; assumed++) {
		array = item(keys[1], assumed, 2, asked);
		OK(daos_obj_fetch(object, NOW, 0, keys, 1, &array, &sink, &map, NULL));
		CHECK(strcmp(found, "dd..aa..cc....") == 0 && array.iod_size == 2);
		CHECK(sink.sg_nr_out == 2 && to[0].iov_len == 5 && to[1].iov_len == 5);
		CHECK(map.iom_nr_out == 3 && map.iom_size == 2 && memcmp(map.iom_recxs, left, sizeof(left)) == 0);
		CHECK(map.iom_recx_lo.rx_idx == 1 && map.iom_recx_hi.rx_idx == 1ULL << 50);
		memset(found, '.', sizeof(found) - 1);
	}
	free(map.iom_recxs);
	expect_runs(object, keys, 1, 3, left);
	expect_runs(object, keys, 0, 3, left);
	sink.sg_nr = 1;
	EXPECT(daos_obj_fetch(object, NOW, 0, keys, 1, &array, &sink, NULL, NULL), -DER_REC2BIG);
	array = item(keys[1], 2, 1, &hole);
	OK(daos_obj_fetch(object, NOW, 0, keys, 1, &array, &sink, NULL, NULL));
	CHECK(array.iod_size == 0 && sink.sg_nr_out == 0);

	/* The other kind reads as nothing, and cannot be written. */
	items[0] = item(keys[1], 0, 0, NULL), items[1] = item(key_of("single"), 0, 1, &hole);
	OK(daos_obj_fetch(object, NOW, 0, keys, 2, items, NULL, NULL, NULL));
	CHECK(items[0].iod_size == 0 && items[1].iod_size == 0);
	items[0].iod_type = items[1].iod_type = DAOS_IOD_NONE;
	OK(daos_obj_fetch(object, NOW, DAOS_COND_AKEY_FETCH, keys, 2, items, NULL, NULL, NULL));
	CHECK(items[0].iod_size == 2 && items[1].iod_size == 3);
	EXPECT(set_text(object, NOW, 0, "d", "pairs", "x"), -DER_INVAL);
	array = item(keys[1], 4, 1, &hole);
	EXPECT(daos_obj_update(object, NOW, 0, keys, 1, &array, &source, NULL), -DER_INVAL);
	array = item(keys[1], 2, 1, &(daos_recx_t){1ULL << 62, 1});
	EXPECT(daos_obj_update(object, NOW, 0, keys, 1, &array, &source, NULL), -DER_INVAL);
	OK(daos_obj_punch_akeys(object, NOW, DAOS_COND_PUNCH, keys, 1, keys + 1, NULL));
	array = item(keys[1], 4, 1, &hole);
	OK(daos_obj_update(object, NOW, 0, keys, 1, &array, &source, NULL));

	/* More runs than a message can name, and more bytes than a request can move. */
	for (int i = 0; i < 700; i++)
		many[i] = (daos_recx_t){9 * (700 - i), 4};
	fill(large, 20 * MIB, 0, 2);
	LIST(list, piece, large, 20 * MIB);
	array = item(key_of("many"), 8, 700, many);
	OK(daos_obj_update(object, NOW, 0, keys, 1, &array, &list, NULL));
	items[0] = item(key_of("large"), 8, 1, &(daos_recx_t){0, 20 * MIB / 8});
	EXPECT(daos_obj_update(object, NOW, 0, keys, 1, items, &list, NULL), -DER_REC2BIG);
	for (uint64_t half = 0; half < 2; half++) {
		items[1] = item(key_of("large"), 8, 1, &(daos_recx_t){half * 10 * MIB / 8, 10 * MIB / 8});
		d_iov_set(&piece, large + half * 10 * MIB, 10 * MIB);
		OK(daos_obj_update(object, NOW, 0, keys, 1, &items[1], &list, NULL));
	}
	for (int i = 0; i < 2; i++) {
		d_iov_set(&piece, memset(large, 0, 20 * MIB), 20 * MIB);
		OK(daos_obj_fetch(object, NOW, 0, keys, 1, i ? items : &array, &list, NULL, NULL));
		CHECK(piece.iov_len == (i ? 20 * MIB : 700 * 32) && is_filled(large, piece.iov_len, 0, 2));
	}
	free(large);
	OK(daos_obj_close(object, NULL));
}

static void
anchors(void)
{
	daos_handle_t object = open_object(DAOS_OT_MULTI_LEXICAL, 3);
	daos_key_t    keys[] = {key_of("d"), key_of("f")};
	daos_anchor_t parts[2], anchor;
	uint32_t      count = 0;
	int	      first;

	for (char name[] = "a"; name[0] <= 't'; name[0]++) {
		OK(set_text(object, NOW, 0, name, "a", "x"));
		OK(set_text(object, NOW, 0, "d", name, "x"));
	}
	OK(daos_obj_anchor_split(object, &count, NULL));
	EXPECT(count, 2);
	OK(daos_obj_anchor_split(object, &count, parts));
	OK(daos_obj_anchor_set(object, 1, &anchor));
	first = count_from(object, NOW, NULL, parts[0]);
	CHECK(first > 0 && first < 20 && first + count_from(object, NOW, NULL, anchor) == 20);
	EXPECT(daos_obj_anchor_set(object, 2, &anchor), -DER_INVAL);
	OK(daos_obj_key2anchor(object, NOW, keys, keys + 1, &anchor, NULL));
	EXPECT(count_from(object, NOW, keys, anchor), 15);
	OK(daos_obj_punch_akeys(object, NOW, 0, keys, 1, keys + 1, NULL));
	EXPECT(count_from(object, NOW, keys, anchor), 14);
	OK(daos_obj_key2anchor(object, NOW, keys, NULL, &anchor, NULL));
	first = count_from(object, NOW, NULL, anchor);
	OK(daos_obj_punch_dkeys(object, NOW, 0, 1, keys, NULL));
	EXPECT(count_from(object, NOW, NULL, anchor), first - 1);
	OK(daos_obj_close(object, NULL));
}

/* Of integer keys: more of them than one step of the search sees. */
static void
extremes(void)
{
	daos_handle_t object = open_object(DAOS_OT_MULTI_UINT64, 4);
	uint64_t      numbers[2], akeys[300];
	daos_key_t    dkey = {numbers, 8, 8}, akey = {numbers + 1, 8, 8};
	daos_recx_t   run, written[] = {{5, 1}, {70, 1}};
	daos_iod_t    items[300];
	d_sg_list_t   lists[300];

	LIST(list, piece, (void *)"xy", 2);
	EXPECT(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_DKEY, &dkey, NULL, NULL, NULL), -DER_NONEXIST);
	for (uint64_t i = 0; i < 300; i++) {
		akeys[i] = i * i * i * 1000 + 3, lists[i] = list;
		items[i] = item((daos_key_t){&akeys[i], 8, 8}, 1, 2, i == 298 ? written : NULL);
	}
	for (numbers[0] = 255; numbers[0] < 259; numbers[0]++)
		OK(daos_obj_update(object, NOW, 0, &dkey, numbers[0] == 257 ? 300 : 1, items, lists, NULL));
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_DKEY, &dkey, NULL, NULL, NULL));
	EXPECT(numbers[0], 258);
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_AKEY | DAOS_GET_RECX, &dkey, &akey, &run, NULL));
	CHECK(numbers[1] == 3 && run.rx_nr == 0);
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MIN | DAOS_GET_DKEY | DAOS_GET_AKEY, &dkey, &akey, NULL, NULL));
	CHECK(numbers[0] == 255 && numbers[1] == 3);
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_DKEY | DAOS_GET_AKEY | DAOS_GET_RECX, &dkey, &akey,
			      &run, NULL));
	CHECK(numbers[0] == 257 && numbers[1] == akeys[298] && run.rx_idx == 70 && run.rx_nr == 1);
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MIN | DAOS_GET_RECX, &dkey, &akey, &run, NULL));
	EXPECT(run.rx_idx, 5);
	OK(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_AKEY, &dkey, &akey, NULL, NULL));
	EXPECT(numbers[1], akeys[299]);
	EXPECT(daos_obj_query_key(object, NOW, DAOS_GET_MAX | DAOS_GET_MIN | DAOS_GET_DKEY, &dkey, NULL, NULL, NULL),
	       -DER_INVAL);
	EXPECT(set_text(object, NOW, 0, "no number", "12345678", "x"), -DER_INVAL);
	OK(daos_obj_close(object, NULL));
}

/* A snapshot has the objects 2, 3 and 4 that the others have left, and object 1 of now. */
static void
snapshots(void)
{
	daos_handle_t	object = open_object(DAOS_OT_MULTI_HASHED, 1), then, table;
	daos_epoch_t	snapshot, changed, told;
	daos_anchor_t	anchor = DAOS_ANCHOR_INIT;
	uint64_t	seen   = 0;
	struct timespec moment;
	time_t		second;

	OK(set_text(object, NOW, 0, "d", "a", "before"));
	OK(daos_obj_query_max_epoch(object, NOW, &changed, NULL));
	OK(daos_cont_create_snap_opt(session.container, &snapshot, NULL, DAOS_SNAP_OPT_CR | DAOS_SNAP_OPT_OIT, NULL));
	OK(daos_obj_punch(object, NOW, 0, NULL));
	OK(daos_obj_query_max_epoch(object, NOW, &told, NULL));
	CHECK(changed <= snapshot && snapshot < told);
	OK(daos_hlc2timespec(changed, &moment));
	OK(daos_hlc2timestamp(changed, &second));
	CHECK(second == moment.tv_sec && labs(second - time(NULL)) < 100);

	OK(daos_tx_open_snap(session.container, snapshot, &then, NULL));
	CHECK(has_text(object, then, "d", "a", "before") && has_text(object, NOW, "d", "a", ""));
	EXPECT(count_from(object, then, NULL, anchor), 1);
	EXPECT(set_text(object, then, 0, "d", "a", "x"), -DER_NO_PERM);
	OK(daos_tx_hdl2epoch(then, &told));
	EXPECT(told, snapshot);
	OK(daos_tx_close(then, NULL));

	EXPECT(daos_oit_open(session.container, snapshot + 1, &table, NULL), -DER_NONEXIST);
	OK(daos_oit_open(session.container, snapshot, &table, NULL));
	while (!daos_anchor_is_eof(&anchor)) {
		daos_obj_id_t found[3];
		uint32_t      count = 3;

		OK(daos_oit_list(table, found, &count, &anchor, NULL));
		CHECK(count > 0);
		for (uint32_t i = 0; i < count; i++) {
			CHECK(found[i].hi == id_of(daos_obj_id2type(found[i]), 0).hi);
			seen += 1ULL << 8 * found[i].lo;
		}
	}
	EXPECT(seen, 0x0101010100);
	OK(daos_oit_close(table, NULL));
	OK(daos_obj_close(object, NULL));
}

/* All ranks race for the same keys and for numbers, many calls at a time. */
static void
races(void)
{
	daos_handle_t kv = open_object(DAOS_OT_KV_LEXICAL, 5), queue;
	daos_event_t  events[16], *done;
	uint64_t      first, *counts = (uint64_t *)shared->message;
	char	      keys[16][24];
	daos_prop_t  *properties = daos_prop_alloc(1);

	OK(daos_eq_create(&queue));
	for (int i = 0; i < 16; i++) {
		snprintf(keys[i], sizeof(keys[i]), "key %d", i);
		OK(daos_event_init(&events[i], queue, NULL));
		OK(daos_kv_put(kv, NOW, DAOS_COND_KEY_INSERT, keys[i], sizeof(rank), &rank, &events[i]));
	}
	for (int i = 0; i < 16; i++) {
		daos_size_t size = sizeof(rank);
		int	    winner;

		EXPECT(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &done), 1);
		OK(daos_kv_get(kv, NOW, DAOS_COND_KEY_GET, keys[done - events], &size, &winner, NULL));
		EXPECT(done->ev_error, winner == rank ? 0 : -DER_EXIST);
		OK(daos_cont_alloc_oids(session.container, 10, &first, NULL));
		CHECK(first % 10 == 0 && first < RANKS * 160 && __atomic_fetch_add(&counts[first / 10], 1, __ATOMIC_SEQ_CST) == 0);
	}
	barrier();
	properties->dpp_entries[0].dpe_type = DAOS_PROP_CO_ALLOCED_OID;
	OK(daos_cont_query(session.container, NULL, properties, NULL));
	EXPECT(properties->dpp_entries[0].dpe_val, RANKS * 160);
	barrier();
	properties->dpp_entries[0].dpe_val = 5000;
	OK(daos_cont_set_prop(session.container, properties, NULL));
	OK(daos_cont_alloc_oids(session.container, 1, &first, NULL));
	CHECK(first >= 5000);
	EXPECT(daos_cont_alloc_oids(session.container, ~0ULL, &first, NULL), -DER_INVAL);
	daos_prop_free(properties);
	OK(daos_eq_destroy(queue, 0));
	OK(daos_kv_close(kv, NULL));
}

static void
body(void)
{
	open_container("objects");
	if (rank == 0) {
		ids();
		stores();
		conditions();
		records();
		anchors();
		extremes();
		snapshots();
		long_keys();
	}
	barrier();
	races();
	close_container("objects");
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool_name = argv[1];
	if (run_group(RANKS, body))
		return 1;
	printf("objects: IDs, stores, conditions, records, anchors and snapshots\n");
	return 0;
}
