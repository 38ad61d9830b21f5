/* What ROMIO and TensorFlow-IO do: handles in one message, many ranges in one call, events without a queue. romio POOL */
#include <daos_uns.h>

#include "support.h"

#define RANGES 1000

static const char *pool;

/* The message of rank 0: a name, then four handles, without a thought for alignment. */
static void
share_all(struct session *session, dfs_obj_t **file)
{
	char   *place = shared->message + 1;
	d_iov_t global;

	if (rank == 0) {
		for (int kind = POOL; kind <= OBJECT; kind++) {
			uint64_t length;

			global = (d_iov_t){NULL, 0, 0};
			OK(pack(kind, session, *file, &global));
			length = global.iov_buf_len;
			memcpy(place, &length, sizeof(length));
			/* One byte short. */
			d_iov_set(&global, place + sizeof(length), length - 1);
			EXPECT(pack(kind, session, *file, &global), kind <= CONTAINER ? -DER_TRUNC : ENOBUFS);
			EXPECT(global.iov_buf_len, length);
			d_iov_set(&global, place + sizeof(length), length);
			OK(pack(kind, session, *file, &global));
			place += sizeof(length) + length;
		}
	}
	barrier();
	if (rank != 0) {
		for (int kind = POOL; kind <= OBJECT; kind++) {
			uint64_t length;

			memcpy(&length, place, sizeof(length));
			d_iov_set(&global, place + sizeof(length), length);
			if (kind == POOL)
				OK(daos_pool_global2local(global, &session->pool));
			else if (kind == CONTAINER)
				OK(daos_cont_global2local(session->pool, global, &session->container));
			else if (kind == MOUNT)
				OK(dfs_global2local(session->pool, session->container, 0, global, &session->dfs));
			else
				OK(dfs_obj_global2local(session->dfs, 0, global, file));
			place += sizeof(length) + length;
		}
	}
	barrier();
}

static void
many_ranges(struct session *session, dfs_obj_t *file)
{
	const size_t  length = 500;
	daos_range_t *ranges = calloc(RANGES, sizeof(*ranges));
	char	     *buffer = malloc(RANGES * length);
	dfs_iod_t     iod    = {RANGES, ranges};
	daos_event_t *event  = malloc(sizeof(*event));
	daos_size_t   bytes  = 0;
	bool	      done   = false;
	d_iov_t	      pieces[2];
	d_sg_list_t   list = {2, 0, pieces};

	for (int i = 0; i < RANGES; i++) {
		ranges[i] = (daos_range_t){((uint64_t)i * RANKS + rank) * length, length};
		fill(buffer + i * length, length, ranges[i].rg_idx, rank);
	}
	d_iov_set(&pieces[0], buffer, 12345);
	d_iov_set(&pieces[1], buffer + 12345, RANGES * length - 12345);
	OK(daos_event_init(event, DAOS_HDL_INVAL, NULL));
	/* Nothing has begun. */
	OK(daos_event_test(event, DAOS_EQ_WAIT, &done));
	CHECK(done);
	OK(dfs_writex(session->dfs, file, &iod, &list, event));
	do {
		OK(daos_event_test(event, DAOS_EQ_NOWAIT, &done));
	} while (!done);
	OK(event->ev_error);
	memset(event, 0xa5, sizeof(*event));
	free(event);
	barrier();
	memset(buffer, 0, RANGES * length);
	OK(dfs_readx(session->dfs, file, &iod, &list, &bytes, NULL));
	EXPECT(bytes, RANGES * length);
	for (int i = 0; i < RANGES; i++)
		CHECK(is_filled(buffer + i * length, length, ranges[i].rg_idx, rank));
	pieces[1].iov_len--;
	EXPECT(dfs_readx(session->dfs, file, &iod, &list, &bytes, NULL), EINVAL);
	free(buffer);
	free(ranges);
	barrier();
}

static void
the_rest(struct session *session, dfs_obj_t *file)
{
	daos_cont_info_t   info;
	daos_anchor_t	   anchor = {0};
	struct dirent	   entries[3];
	dfs_obj_t	  *copy, *link, *root;
	daos_size_t	   size;
	struct stat	   stat;
	mode_t		   mode;
	char		   name[256];
	uint32_t	   count;
	int		   names = 0;

	OK(daos_cont_query(session->container, &info, NULL, NULL));
	CHECK(info.ci_nhandles >= 1);
	OK(dfs_dup(session->dfs, file, O_RDWR, &copy));
	OK(dfs_punch(session->dfs, copy, 1000, DFS_MAX_FSIZE));
	OK(dfs_get_size(session->dfs, file, &size));
	EXPECT(size, 1000);
	OK(dfs_punch(session->dfs, copy, 5000, DFS_MAX_FSIZE));
	OK(dfs_ostat(session->dfs, file, &stat));
	EXPECT(stat.st_size, 5000);
	OK(dfs_punch(session->dfs, copy, 100, 200));
	OK(dfs_punch(session->dfs, copy, 4000, 1000));
	OK(dfs_get_size(session->dfs, file, &size));
	EXPECT(size, 4000);
	OK(dfs_release(copy));
	OK(dfs_get_mode(file, &mode));
	CHECK(S_ISREG(mode));

	for (int i = 0; i < 20; i++) {
		snprintf(name, sizeof(name), "%0200d", i);
		OK(dfs_mkdir(session->dfs, NULL, name, 0700, 0));
	}
	OK(dfs_open(session->dfs, NULL, "link", S_IFLNK | 0777, O_CREAT | O_RDWR, 0, 0, name, &link));
	OK(dfs_release(link));
	OK(dfs_lookup_rel(session->dfs, NULL, "link", O_RDONLY, &link, &mode, &stat));
	CHECK(S_ISDIR(mode));
	OK(dfs_release(link));
	OK(dfs_lookup_rel(session->dfs, NULL, "link", O_RDONLY | O_NOFOLLOW, &link, &mode, &stat));
	CHECK(S_ISLNK(mode));
	OK(dfs_release(link));
	OK(dfs_lookup(session->dfs, "/", O_RDONLY, &root, NULL, NULL));
	while (!daos_anchor_is_eof(&anchor)) {
		count = 3;
		OK(dfs_readdir(session->dfs, root, &anchor, &count, entries));
		CHECK(count <= 3);
		for (uint32_t i = 0; i < count; i++)
			OK(dfs_stat(session->dfs, root, entries[i].d_name, &stat));
		names += count;
	}
	EXPECT(names, 22);
	OK(dfs_release(root));

	OK(dfs_set_prefix(session->dfs, "/mnt/x/"));
	OK(dfs_lookup(session->dfs, "/mnt/x/link", O_RDONLY, &link, NULL, NULL));
	OK(dfs_release(link));
	OK(dfs_lookup(session->dfs, "/mnt/x", O_RDONLY, &link, NULL, NULL));
	OK(dfs_release(link));
	EXPECT(dfs_lookup(session->dfs, "/mnt/xy", O_RDONLY, &link, NULL, NULL), EINVAL);
	OK(dfs_set_prefix(session->dfs, NULL));

}

/* Pool, container and the rest; pool "" for a path that names none. */
static void
leads_to(const char *path, uint32_t flags, int wanted, const char *pool_name, const char *container, const char *rest)
{
	struct duns_attr_t attributes = {.da_flags = flags};

	EXPECT(duns_resolve_path(path, &attributes), wanted);
	if (wanted != 0)
		return;
	OK(strcmp(attributes.da_pool, pool_name) | strcmp(attributes.da_cont, container));
	CHECK(rest == NULL ? attributes.da_rel_path == NULL : strcmp(attributes.da_rel_path, rest) == 0);
	duns_destroy_attr(&attributes);
}

static void
names_and_hashes(void)
{
	static const char pool_uuid[]	   = "5f3c1e0a-7d1b-4a52-9f0e-0a1b2c3d4e5f";
	static const char container_uuid[] = "6f3c1e0a-7d1b-4a52-9f0e-0a1b2c3d4e5f";
	char		  path[256];

	leads_to("daos://tank/home/a/b", 0, 0, "tank", "home", "/a/b");
	leads_to("daos://tank/home", 0, 0, "tank", "home", NULL);
	leads_to("daos://tank/home/", 0, 0, "tank", "home", NULL);
	leads_to("dfs://tank/home/a", DUNS_NO_CHECK_PATH, 0, "tank", "home", "/a");
	snprintf(path, sizeof(path), "/%s/%s/x", pool_uuid, container_uuid);
	leads_to(path, DUNS_NO_PREFIX, 0, pool_uuid, container_uuid, "/x");
	leads_to("daos://", 0, EINVAL, NULL, NULL, NULL);
	leads_to("daos://ta nk/home", 0, EINVAL, NULL, NULL, NULL);
	snprintf(path, sizeof(path), "daos://%0128d/home", 0);
	leads_to(path, 0, EINVAL, NULL, NULL, NULL);
	leads_to("/proc/self", 0, ENODATA, NULL, NULL, NULL);

	/* Everybody has these: 5381 * 33 + 'a', and so on. */
	EXPECT(d_hash_string_u32("", 0), 5381);
	EXPECT(d_hash_string_u32("a", 1), 177670);
	EXPECT(d_hash_string_u32("ab", 2), 5863208);
	EXPECT(d_hash_murmur64((const unsigned char *)"", 0, 0), 0);
}

static bool
same_key(struct d_hash_table *table, d_list_t *link, const void *key, unsigned int length)
{
	(void)table;
	(void)link;
	(void)length;
	return strcmp(key, "tank") == 0;
}

static void
keys_with_and_without_their_end(void)
{
	d_hash_table_ops_t   operations = {.hop_key_cmp = same_key};
	struct d_hash_table *table;
	d_list_t	     record;

	OK(d_hash_table_create(D_HASH_FT_EPHEMERAL | D_HASH_FT_LRU, 4, NULL, &operations, &table));
	OK(d_hash_rec_insert(table, "tank", 5, &record, true));
	CHECK(d_hash_rec_find(table, "tank", 4) == &record);
	CHECK(!d_hash_rec_unlinked(&record));
	OK(d_hash_table_destroy(table, true));
	CHECK(d_hash_rec_unlinked(&record));
}

static void
body(void)
{
	struct session session = {0};
	dfs_obj_t     *file    = NULL;

	OK(daos_init());
	if (rank == 0) {
		uuid_t uuid;

		OK(daos_pool_connect(pool, NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
		OK(dfs_cont_create_with_label(session.pool, "romio", NULL, &uuid, &session.container, &session.dfs));
		OK(dfs_open(session.dfs, NULL, "file", S_IFREG | 0644, O_CREAT | O_EXCL | O_RDWR, 0, 1 << 20, NULL,
			    &file));
	}
	share_all(&session, &file);
	many_ranges(&session, file);
	if (rank == 0)
		the_rest(&session, file);
	barrier();
	keys_with_and_without_their_end();
	names_and_hashes();
	EXPECT(daos_pool_disconnect(session.pool, NULL), -DER_BUSY);
	OK(dfs_release(file));
	end(&session, 1);
}

/* The driver reads its settings so. */
static void
settings(void)
{
	bool value = true;

	OK(unsetenv("DAOS_BYPASS_DUNS"));
	EXPECT(d_getenv_bool("DAOS_BYPASS_DUNS", &value), -DER_NONEXIST);
	CHECK(value);
	OK(setenv("DAOS_BYPASS_DUNS", "0", 1));
	OK(d_getenv_bool("DAOS_BYPASS_DUNS", &value));
	CHECK(!value);
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool = argv[1];
	settings();
	if (run_group(RANKS, body))
		return 1;
	destroy(pool, "romio");
	printf("romio: handles in one message, %d ranges in one call, events without a queue\n", RANGES);
	return 0;
}
