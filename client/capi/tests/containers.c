/* Pools and containers: properties, access lists, attributes and snapshots. containers POOL */
#include "support.h"

static daos_handle_t pool;

static bool
is_text(struct daos_acl *acl, const char *wanted)
{
	char   all[512] = "", **lines;
	size_t count;

	OK(daos_acl_to_strs(acl, &lines, &count));
	for (size_t i = 0; i < count; i++) {
		strcat(strcat(all, i == 0 ? "" : " "), lines[i]);
		free(lines[i]);
	}
	free(lines);
	if (strcmp(all, wanted) != 0)
		fprintf(stderr, "the list is: %s\n", all);
	return strcmp(all, wanted) == 0;
}

static struct daos_acl *
list_of(const char *first, const char *second)
{
	const char	*lines[] = {first, second};
	struct daos_acl *acl;

	OK(daos_acl_from_strs(lines, second == NULL ? 1 : 2, &acl));
	return acl;
}

static void
access_lists_in_memory(void)
{
	const char	*wrong[] = {"", "A::OWNER@", "X::OWNER@:r", "A:G:OWNER@:r", "A::GROUP@:r", "A::nobody:r", "A::a@:z"};
	const char	*twice[] = {"A::a@:r", "A::a@:w"};
	struct daos_ace *aces[2], *found;
	struct daos_acl *acl, *copy;
	char		 text[DAOS_ACL_MAX_ACE_STR_LEN], *name;
	uid_t		 id;

	for (size_t i = 0; i < sizeof(wrong) / sizeof(*wrong); i++)
		EXPECT(daos_ace_from_str(wrong[i], &aces[0]), -DER_INVAL);
	EXPECT(daos_acl_from_strs(twice, 2, &acl), -DER_INVAL);
	CHECK(daos_ace_create(DAOS_ACL_USER, NULL) == NULL);
	aces[0] = daos_ace_create(DAOS_ACL_GROUP, "students@");
	CHECK(daos_ace_get_size(aces[0]) == sizeof(struct daos_ace) + 16 && !daos_ace_is_valid(aces[0]));
	aces[0]->dae_access_types = DAOS_ACL_ACCESS_ALLOW;
	aces[0]->dae_allow_perms  = DAOS_ACL_PERM_READ | DAOS_ACL_PERM_GET_ACL;
	CHECK(daos_ace_is_valid(aces[0]));
	EXPECT(daos_ace_to_str(aces[0], text, 5), -DER_TRUNC);
	OK(daos_ace_to_str(aces[0], text, sizeof(text)));
	CHECK(strcmp(text, "A:G:students@:ra") == 0);
	OK(daos_ace_from_str("AU:F:OWNER@:wr", &aces[1]));
	EXPECT(aces[1]->dae_audit_perms, DAOS_ACL_PERM_READ | DAOS_ACL_PERM_WRITE);

	acl = daos_acl_create(aces, 2);
	OK(daos_acl_validate(acl));
	EXPECT(daos_acl_get_size(acl), 8 + 32 + 48);
	found = daos_acl_get_next_ace(acl, daos_acl_get_next_ace(acl, NULL));
	CHECK(strcmp(found->dae_principal, "students@") == 0 && daos_acl_get_next_ace(acl, found) == NULL);
	copy			 = daos_acl_dup(acl);
	aces[0]->dae_allow_perms = DAOS_ACL_PERM_WRITE;
	OK(daos_acl_add_ace(&acl, aces[0]));
	OK(daos_acl_remove_ace(&acl, DAOS_ACL_OWNER, NULL));
	EXPECT(daos_acl_remove_ace(&acl, DAOS_ACL_USER, "students@"), -DER_NONEXIST);
	CHECK(is_text(acl, "A:G:students@:w") && is_text(copy, "AU:F:OWNER@:rw A:G:students@:ra"));
	EXPECT(daos_acl_get_ace_for_principal(copy, DAOS_ACL_EVERYONE, NULL, &found), -DER_NONEXIST);
	OK(daos_acl_get_ace_for_principal(copy, DAOS_ACL_GROUP, "students@", &found));
	/* An entry that reaches beyond its list. */
	found->dae_principal_len = 4096;
	EXPECT(daos_acl_validate(copy), -DER_INVAL);
	EXPECT(daos_acl_get_size(NULL), -DER_INVAL);
	daos_acl_free(copy);
	daos_acl_free(acl);
	daos_ace_free(aces[0]);
	daos_ace_free(aces[1]);

	OK(daos_acl_uid_to_principal(0, &name));
	CHECK(strcmp(name, "root@") == 0);
	free(name);
	OK(daos_acl_gid_to_principal(54321, &name));
	OK(daos_acl_principal_to_gid(name, &id));
	EXPECT(id, 54321);
	free(name);
	OK(daos_acl_principal_to_uid("root@", &id));
	EXPECT(id, 0);
	EXPECT(daos_acl_principal_to_uid("no-such-user@", &id), -DER_NONEXIST);
}

/* A list with one property. */
static daos_prop_t *
number(uint32_t type, uint64_t value)
{
	daos_prop_t *list = daos_prop_alloc(1);

	list->dpp_entries[0].dpe_type = type;
	list->dpp_entries[0].dpe_val  = value;
	return list;
}

static daos_prop_t *
text(uint32_t type, const char *value)
{
	daos_prop_t *list = number(type, 0);

	OK(daos_prop_set_str(list, type, value, DAOS_PROP_LABEL_MAX_LEN));
	return list;
}

/* Takes both. */
static daos_prop_t *
both(daos_prop_t *first, daos_prop_t *second)
{
	daos_prop_t *list = daos_prop_merge(first, second);

	CHECK(list != NULL);
	daos_prop_free(first);
	daos_prop_free(second);
	return list;
}

static daos_size_t
containers(void)
{
	daos_size_t count = 0;

	OK(daos_pool_list_cont(pool, &count, NULL, NULL));
	return count;
}

/* Takes the list. */
static void
refused(daos_prop_t *list, int error, int posix_error)
{
	dfs_attr_t  attributes = {.da_props = list};
	daos_size_t before     = containers();

	EXPECT(daos_cont_create_with_label(pool, "refused", list, NULL, NULL), error);
	EXPECT(dfs_cont_create_with_label(pool, "refused", &attributes, NULL, NULL, NULL), posix_error);
	EXPECT(containers(), before);
	daos_prop_free(list);
}

static void
properties(void)
{
	daos_prop_t   *list, *merged, all = {0};
	daos_handle_t  container;
	dfs_attr_t     attributes = {0};
	dfs_t	      *dfs;
	uuid_t	       uuid;
	daos_size_t    count = 0;
	struct daos_pool_cont_info listed;
	struct daos_co_status	   status;

	CHECK(daos_prop_alloc(DAOS_PROP_ENTRIES_MAX_NR + 1) == NULL);
	refused(number(DAOS_PROP_CO_ENCRYPT, 1), -DER_NOTSUPPORTED, ENOTSUP);
	refused(number(DAOS_PROP_PO_RECLAIM, 1), -DER_INVAL, EINVAL);
	refused(text(DAOS_PROP_CO_OWNER, "no-such-user@"), -DER_NONEXIST, ENOENT);
	refused(number(DAOS_PROP_CO_ACL, (uintptr_t)list_of("U:F:OWNER@:r", NULL)), -DER_NOTSUPPORTED, ENOTSUP);

	list = both(text(DAOS_PROP_CO_LABEL, "first"), number(DAOS_PROP_CO_LAYOUT_TYPE, DAOS_PROP_CO_LAYOUT_HDF5));
	list = both(list, number(DAOS_PROP_CO_CSUM, DAOS_PROP_CO_CSUM_CRC32));
	list = both(list, number(DAOS_PROP_CO_ACL, (uintptr_t)list_of("A:G:54321@:r", "A::OWNER@:rwdtTaAo")));
	list = both(both(list, text(DAOS_PROP_CO_OWNER_GROUP, "54322@")), text(DAOS_PROP_CO_LABEL, "made"));
	EXPECT(list->dpp_nr, 5);
	OK(daos_cont_create(pool, &uuid, list, NULL));
	EXPECT(daos_cont_create(pool, NULL, list, NULL), -DER_EXIST);
	daos_prop_free(list);
	EXPECT(daos_pool_list_cont(pool, &count, &listed, NULL), -DER_TRUNC);
	OK(daos_pool_list_cont(pool, &count, &listed, NULL));
	CHECK(count == 1 && uuid_compare(listed.pci_uuid, uuid) == 0 && strcmp(listed.pci_label, "made") == 0);

	OK(daos_cont_open(pool, "made", DAOS_COO_RW, &container, NULL, NULL));
	list = number(DAOS_PROP_CO_LAYOUT_TYPE, DAOS_PROP_CO_LAYOUT_POSIX);
	EXPECT(daos_cont_set_prop(container, list, NULL), -DER_NOTSUPPORTED);
	OK(daos_cont_query(container, NULL, list, NULL));
	EXPECT(list->dpp_entries[0].dpe_val, DAOS_PROP_CO_LAYOUT_HDF5);
	EXPECT(daos_prop_entry_set_str(&list->dpp_entries[0], "text", 4), -DER_INVAL);
	daos_prop_free(list);
	list = text(DAOS_PROP_CO_LABEL, "made");
	OK(daos_prop_entry_set_str(&list->dpp_entries[0], "renamed and more", 7));
	OK(daos_cont_set_prop(container, list, NULL));
	OK(daos_cont_query(container, NULL, &all, NULL));
	CHECK(all.dpp_nr == DAOS_PROP_CO_NUM && strcmp(daos_prop_entry_get(&all, DAOS_PROP_CO_LABEL)->dpe_str, "renamed") == 0);
	CHECK(strcmp(daos_prop_entry_get(&all, DAOS_PROP_CO_OWNER_GROUP)->dpe_str, "54322@") == 0);
	CHECK(is_text(daos_prop_entry_get(&all, DAOS_PROP_CO_ACL)->dpe_val_ptr, "A::OWNER@:rwdtTaAo A:G:54321@:r"));
	CHECK(!daos_prop_is_set(daos_prop_entry_get(&all, DAOS_PROP_CO_DEDUP)));
	daos_prop_val_2_co_status(daos_prop_entry_get(&all, DAOS_PROP_CO_STATUS)->dpe_val, &status);
	EXPECT(status.dcs_status, DAOS_PROP_CO_HEALTHY);
	EXPECT(dfs_mount(pool, container, O_RDWR, &dfs), EINVAL);
	OK(daos_cont_close(container, NULL));
	OK(daos_cont_destroy(pool, "renamed", 0, NULL));

	/* What a query gives makes a container of the same kind. Here it gets a tree. */
	attributes.da_props = &all;
	EXPECT(dfs_cont_create(pool, &uuid, &attributes, NULL, NULL), EINVAL);
	daos_prop_free(list);
	list = number(DAOS_PROP_CO_LAYOUT_TYPE, DAOS_PROP_CO_LAYOUT_POSIX);
	OK(daos_prop_merge2(&all, list, &merged));
	attributes.da_props = merged;
	OK(dfs_cont_create(pool, &uuid, &attributes, NULL, NULL));
	OK(daos_cont_create_with_label(pool, "second", merged, NULL, NULL));
	OK(dfs_connect("tank", NULL, "second", O_RDONLY, NULL, &dfs));
	OK(dfs_disconnect(dfs));
	OK(daos_cont_destroy(pool, "renamed", 0, NULL));
	OK(daos_cont_destroy(pool, "second", 0, NULL));
	daos_prop_free(merged);
	daos_prop_free(list);
	daos_prop_fini(&all);
}

static bool
has_list(daos_handle_t container, const char *owner, const char *wanted)
{
	daos_prop_t *list;
	bool	     has;

	OK(daos_cont_get_acl(container, &list, NULL));
	has = is_text(daos_prop_entry_get(list, DAOS_PROP_CO_ACL)->dpe_val_ptr, wanted) &&
	      strcmp(daos_prop_entry_get(list, DAOS_PROP_CO_OWNER)->dpe_str, owner) == 0;
	daos_prop_free(list);
	return has;
}

/* What the list of a container gives a user who is in one group. */
static uint64_t
granted_to(daos_handle_t container, uid_t uid, gid_t gid)
{
	daos_prop_t *list;
	uint64_t     granted;

	OK(daos_cont_get_acl(container, &list, NULL));
	OK(daos_cont_get_perms(list, uid, &gid, 1, &granted));
	daos_prop_free(list);
	return granted;
}

static void
stored_access_lists(daos_handle_t container)
{
	struct daos_acl *first = list_of("A::0@:rwdaAo", "A::EVERYONE@:r"), *second = list_of("A::root@:rwdtaAo", "A::54321@:w");
	char		*own;

	OK(daos_acl_uid_to_principal(getuid(), &own));
	OK(daos_cont_overwrite_acl(container, first, NULL));
	OK(daos_cont_update_acl(container, second, NULL));
	CHECK(has_list(container, own, "A::root@:rwdtaAo A::54321@:w A::EVERYONE@:r"));
	EXPECT(granted_to(container, 54321, 54321), DAOS_ACL_PERM_WRITE | DAOS_ACL_PERM_SET_PROP);
	EXPECT(granted_to(container, 54322, 54321), DAOS_ACL_PERM_READ | DAOS_ACL_PERM_GET_PROP);
	OK(daos_cont_delete_acl(container, DAOS_ACL_USER, "54321@", NULL));
	EXPECT(daos_cont_delete_acl(container, DAOS_ACL_GROUP, "54321@", NULL), -DER_NONEXIST);
	EXPECT(daos_cont_set_owner(container, NULL, NULL, NULL), -DER_INVAL);
	if (getuid() == 0) {
		OK(daos_cont_set_owner(container, "54321@", NULL, NULL));
		CHECK(has_list(container, "54321@", "A::root@:rwdtaAo A::EVERYONE@:r"));
	} else {
		EXPECT(daos_cont_set_owner(container, "54321@", NULL, NULL), -DER_NO_PERM);
	}
	daos_acl_free(first);
	daos_acl_free(second);
	free(own);
}

/* The same calls for a pool and for a container. */
#define ATTRIBUTES(kind, handle)                                                                         \
	do {                                                                                             \
		const char *names[] = {"one", "second"}, *missing[] = {"one", "third"};                  \
		const void *values[] = {"1", "two\0more"};                                               \
		char	    buffer[8] = "-------", large[4096] = "";                                     \
		void	   *buffers[] = {NULL, buffer};                                                  \
		size_t	    sizes[] = {1, 8}, size = sizeof(buffer);                                     \
                                                                                                         \
		OK(daos_##kind##_set_attr(handle, 2, names, values, sizes, NULL));                       \
		OK(daos_##kind##_list_attr(handle, buffer, &size, NULL));                                \
		CHECK(size == 11 && memcmp(buffer, "one\0-", 5) == 0);                                   \
		sizes[1] = 5;                                                                            \
		OK(daos_##kind##_get_attr(handle, 2, names, buffers, sizes, NULL));                      \
		CHECK(sizes[0] == 1 && sizes[1] == 8 && memcmp(buffer, "two\0m-", 6) == 0);              \
		OK(daos_##kind##_get_attr(handle, 2, missing, buffers, sizes, NULL));                    \
		CHECK(sizes[0] == 1 && sizes[1] == 0);                                                   \
		EXPECT(daos_##kind##_get_attr(handle, 1, missing + 1, NULL, sizes, NULL), -DER_NONEXIST); \
		EXPECT(daos_##kind##_get_attr(handle, 0, names, buffers, sizes, NULL), -DER_INVAL);      \
		values[0] = large, sizes[0] = 3073;                                                      \
		EXPECT(daos_##kind##_set_attr(handle, 1, names, values, sizes, NULL), -DER_INVAL);       \
		OK(daos_##kind##_del_attr(handle, 2, missing, NULL));                                    \
		EXPECT(daos_##kind##_del_attr(handle, 2, missing, NULL), -DER_NONEXIST);                 \
		OK(daos_##kind##_del_attr(handle, 2, names, NULL));                                      \
		OK(daos_##kind##_list_attr(handle, NULL, &size, NULL));                                  \
		EXPECT(size, 0);                                                                         \
	} while (0)

static void
snapshots(daos_handle_t container)
{
	daos_epoch_t  taken[3], epochs[2];
	daos_anchor_t anchor = DAOS_ANCHOR_INIT;
	char	      first[DAOS_SNAPSHOT_MAX_LEN], second[DAOS_SNAPSHOT_MAX_LEN], *names[] = {first, second};
	int	      count = 2;

	EXPECT(daos_cont_create_snap(container, &taken[0], "no label", NULL), -DER_INVAL);
	EXPECT(daos_cont_create_snap_opt(container, &taken[0], NULL, DAOS_SNAP_OPT_OIT, NULL), -DER_INVAL);
	OK(daos_cont_create_snap(container, &taken[0], "monday", NULL));
	usleep(10000);
	OK(daos_cont_create_snap_opt(container, &taken[1], NULL, DAOS_SNAP_OPT_CR | DAOS_SNAP_OPT_OIT, NULL));
	usleep(10000);
	OK(daos_cont_create_snap(container, &taken[2], "friday", NULL));
	OK(daos_cont_list_snap(container, &count, epochs, names, &anchor, NULL));
	CHECK(count == 2 && epochs[0] == taken[0] && epochs[1] == taken[1] && !daos_anchor_is_eof(&anchor));
	CHECK(strcmp(first, "monday") == 0 && strcmp(second, "") == 0);
	OK(daos_cont_list_snap(container, &count, epochs, NULL, &anchor, NULL));
	CHECK(count == 1 && epochs[0] == taken[2] && daos_anchor_is_eof(&anchor));
	OK(daos_cont_destroy_snap(container, (daos_epoch_range_t){0, taken[1]}, NULL));
	EXPECT(daos_cont_destroy_snap(container, (daos_epoch_range_t){taken[1], taken[1]}, NULL), -DER_NONEXIST);
	count = 0;
	OK(daos_cont_list_snap(container, &count, NULL, NULL, &anchor, NULL));
	EXPECT(count, 1);
}

static void
state_of_the_pool(void)
{
	daos_pool_info_t   info = {.pi_bits = DPI_ALL};
	daos_target_info_t target;
	daos_prop_t	  *all = daos_prop_alloc(0);
	d_rank_list_t	  *ranks;

	OK(daos_pool_query(pool, &ranks, &info, all, NULL));
	CHECK(ranks->rl_nr == 1 && info.pi_ndisabled == 0 && info.pi_rebuild_st.rs_state == DRS_NOT_STARTED);
	CHECK(strcmp(daos_prop_entry_get(all, DAOS_PROP_PO_LABEL)->dpe_str, "tank") == 0);
	OK(daos_acl_validate(daos_prop_entry_get(all, DAOS_PROP_PO_ACL)->dpe_val_ptr));
	for (uid_t other = 0; other < 2; other++) {
		uint64_t granted;

		OK(daos_pool_get_perms(all, getuid() + other, NULL, 0, &granted));
		EXPECT(granted & DAOS_ACL_PERM_CREATE_CONT, other ? 0 : DAOS_ACL_PERM_CREATE_CONT);
		EXPECT(daos_cont_get_perms(all, getuid(), NULL, 0, &granted), -DER_INVAL);
	}
	d_rank_list_free(ranks);
	daos_prop_free(all);
	OK(daos_pool_query_target(pool, 1, 0, &target, NULL));
	CHECK(target.ta_state == DAOS_TS_UP_IN && info.pi_ntargets == 2);
	CHECK(target.ta_space.s_total[DAOS_MEDIA_NVME] > 0);
	CHECK(target.ta_space.s_total[DAOS_MEDIA_NVME] < info.pi_space.ps_space.s_total[DAOS_MEDIA_NVME]);
	EXPECT(daos_pool_query_target(pool, 2, 0, &target, NULL), -DER_NONEXIST);

	OK(daos_pool_query(pool, &ranks, NULL, NULL, NULL));
	EXPECT(ranks->rl_nr, 0);
	d_rank_list_free(ranks);
}

int
main(int count, char **arguments)
{
	daos_handle_t container;

	CHECK(count == 2);
	access_lists_in_memory();
	OK(daos_init());
	OK(daos_pool_connect(arguments[1], NULL, DAOS_PC_RW, &pool, NULL, NULL));
	state_of_the_pool();
	properties();
	OK(daos_cont_create_with_label(pool, "plain", NULL, NULL, NULL));
	OK(daos_cont_open(pool, "plain", DAOS_COO_RW, &container, NULL, NULL));
	ATTRIBUTES(pool, pool);
	ATTRIBUTES(cont, container);
	snapshots(container);
	stored_access_lists(container);
	OK(daos_cont_close(container, NULL));
	OK(daos_cont_destroy(pool, "plain", 0, NULL));
	OK(daos_pool_disconnect(pool, NULL));
	OK(daos_fini());
	printf("containers: properties, access lists, attributes and snapshots\n");
	return 0;
}
