/* What must not crash: wrong numbers, missing memory, calls too early and too late, a fork, a killed process. wrong POOL */
#include <dirent.h>

#include "support.h"

static const char *pool;

static void
before_and_after(void)
{
	daos_handle_t handle = {0x0da0500000000010};
	dfs_t	     *dfs;

	EXPECT(daos_fini(), -DER_UNINIT);
	EXPECT(daos_pool_connect(pool, NULL, DAOS_PC_RW, &handle, NULL, NULL), -DER_UNINIT);
	EXPECT(daos_pool_disconnect(handle, NULL), -DER_UNINIT);
	OK(daos_init());
	OK(daos_init());
	EXPECT(daos_pool_disconnect(handle, NULL), -DER_NO_HDL);
	EXPECT(dfs_mount(handle, handle, O_RDWR, &dfs), EINVAL);
	OK(daos_fini());
	OK(daos_fini());
	EXPECT(daos_fini(), -DER_UNINIT);
}

/* What cannot begin has no event: that can be used again at once. */
static void
refused_by_the_call(dfs_t *dfs, dfs_obj_t *object)
{
	daos_handle_t queue;
	daos_event_t  event, *done;
	daos_size_t   bytes;
	char	      buffer[16] = "";

	LIST(list, piece, buffer, sizeof(buffer));
	OK(daos_eq_create(&queue));
	OK(daos_event_init(&event, queue, NULL));
	EXPECT(dfs_read(dfs, (dfs_obj_t *)dfs, &list, 0, &bytes, &event), EINVAL);
	EXPECT(dfs_write(dfs, (dfs_obj_t *)&event, &list, 0, &event), EINVAL);
	EXPECT(event.ev_error, EINVAL);
	EXPECT(daos_eq_poll(queue, 0, DAOS_EQ_NOWAIT, 1, &done), 0);
	OK(dfs_write(dfs, object, &list, 0, &event));
	EXPECT(dfs_write(dfs, object, &list, 0, &event), EBUSY);
	EXPECT(daos_eq_poll(queue, 0, DAOS_EQ_WAIT, 1, &done), 1);
	CHECK(done == &event && event.ev_error == 0);
	OK(daos_event_fini(&event));
	OK(daos_eq_destroy(queue, 0));
}

/* A call that was refused early left its event alone: a poll hung, and a test reported success. */
static void
refused_by_the_event(dfs_t *dfs, dfs_obj_t *object)
{
	daos_handle_t queue;
	daos_event_t  event, *done;
	char	      buffer[5] = "";
	daos_range_t  longer	= {0, 10};
	bool	      is_done;

	LIST(list, piece, buffer, sizeof(buffer));
	OK(daos_eq_create(&queue));
	OK(daos_event_init(&event, queue, NULL));
	OK(dfs_writex(dfs, object, &(dfs_iod_t){1, &longer}, &list, &event));
	EXPECT(daos_eq_poll(queue, 0, DAOS_EQ_NOWAIT, 1, &done), 1);
	CHECK(done == &event && event.ev_error == EINVAL);
	OK(daos_event_fini(&event));
	OK(daos_eq_destroy(queue, 0));
	OK(daos_event_init(&event, DAOS_HDL_INVAL, NULL));
	OK(daos_cont_close(DAOS_HDL_INVAL, &event));
	OK(daos_event_test(&event, DAOS_EQ_WAIT, &is_done));
	CHECK(is_done && event.ev_error == -DER_NO_HDL);
	OK(daos_event_fini(&event));
}

static int
descriptors(void)
{
	int	       count = 0;
	DIR	      *folder = opendir("/proc/self/fd");
	struct dirent *entry;

	CHECK(folder != NULL);
	while ((entry = readdir(folder)) != NULL)
		count++;
	closedir(folder);
	return count;
}

/* A long-lived program begins and ends with the library as often as it likes. */
static void
again_and_again(void)
{
	daos_handle_t handle;
	int	      before = 0;

	for (int i = 0; i < 100; i++) {
		OK(daos_init());
		OK(daos_pool_connect(pool, NULL, DAOS_PC_RW, &handle, NULL, NULL));
		OK(daos_pool_disconnect(handle, NULL));
		OK(daos_fini());
		if (i == 0)
			before = descriptors();
	}
	EXPECT(descriptors(), before);
}

static void
wrong_arguments(void)
{
	daos_handle_t handle, container, other = {42};
	dfs_t	     *dfs;
	dfs_obj_t    *object, *folder;
	d_iov_t	      global;
	struct stat   stat;
	char	      name[300];

	OK(daos_init());
	/* There is no client yet. */
	refused_by_the_event(NULL, NULL);
	EXPECT(daos_pool_connect(NULL, NULL, DAOS_PC_RW, &handle, NULL, NULL), -DER_INVAL);
	EXPECT(daos_pool_connect(pool, NULL, 0, &handle, NULL, NULL), -DER_INVAL);
	EXPECT(daos_pool_connect("no-such-pool", NULL, DAOS_PC_RO, &handle, NULL, NULL), -DER_NONEXIST);
	EXPECT(daos_pool_connect(pool, "no-such-system", DAOS_PC_RO, &handle, NULL, NULL), -DER_NONEXIST);
	OK(daos_pool_connect(pool, "daos_server", DAOS_PC_RW, &handle, NULL, NULL));
	EXPECT(daos_cont_open(handle, "wrong", DAOS_COO_RW, &container, NULL, NULL), -DER_NONEXIST);
	EXPECT(daos_cont_open(other, "wrong", DAOS_COO_RW, &container, NULL, NULL), -DER_NO_HDL);
	EXPECT(dfs_cont_create_with_label(handle, "wrong", NULL, NULL, NULL, &dfs), EINVAL);
	OK(dfs_cont_create_with_label(handle, "wrong", NULL, NULL, &container, &dfs));
	/* A pool is no container, and a mount is no file. */
	EXPECT(daos_cont_close(handle, NULL), -DER_NO_HDL);
	EXPECT(dfs_release((dfs_obj_t *)dfs), EINVAL);
	EXPECT(dfs_release(NULL), EINVAL);
	EXPECT(dfs_stat(NULL, NULL, "a", &stat), EINVAL);
	EXPECT(dfs_stat(dfs, NULL, "a/b", &stat), EINVAL);
	EXPECT(dfs_stat(dfs, NULL, "a", NULL), EINVAL);
	EXPECT(dfs_open(dfs, NULL, "a", 0644, O_CREAT | O_RDWR, 0, 0, NULL, &object), EINVAL);
	EXPECT(dfs_open(dfs, NULL, "a", S_IFREG | 0644, O_CREAT | O_RDWR | O_APPEND, 0, 0, NULL, &object), ENOTSUP);
	EXPECT(dfs_open(dfs, NULL, "a", S_IFREG | 0644, O_CREAT | O_RDWR, 77, 0, NULL, &object), EINVAL);
	EXPECT(dfs_open(dfs, NULL, "a", S_IFREG | 0644, O_RDWR, 0, 0, NULL, &object), ENOENT);
	memset(name, 'n', sizeof(name));
	name[256] = 0;
	EXPECT(dfs_mkdir(dfs, NULL, name, 0755, 0), ENAMETOOLONG);
	name[255] = 0;
	OK(dfs_mkdir(dfs, NULL, name, 0755, 0));
	EXPECT(dfs_open(dfs, NULL, name, S_IFREG | 0644, O_CREAT | O_RDWR, 0, 0, NULL, &object), EINVAL);
	OK(dfs_open(dfs, NULL, "a", S_IFREG | 0644, O_CREAT | O_RDWR, 0, 0, NULL, &object));
	EXPECT(dfs_open(dfs, NULL, "a", S_IFREG | 0644, O_CREAT | O_EXCL | O_RDWR, 0, 0, NULL, &folder), EEXIST);
	EXPECT(dfs_stat(dfs, object, "b", &stat), ENOTDIR);
	/* Onto itself nothing happens, and a folder is not replaced by a file. */
	OK(dfs_move(dfs, NULL, "a", NULL, "a", NULL));
	OK(dfs_stat(dfs, NULL, "a", &stat));
	EXPECT(dfs_move(dfs, NULL, "a", NULL, name, NULL), EINVAL);
	EXPECT(dfs_move(dfs, NULL, "none", NULL, "a", NULL), ENOENT);
	d_iov_set(&global, name, 100);
	EXPECT(daos_pool_global2local(global, &other), -DER_INVAL);
	EXPECT(dfs_obj_global2local(dfs, 0, global, &object), EINVAL);
	EXPECT(daos_oclass_name2id("S0"), OC_UNKNOWN);
	EXPECT(daos_oclass_name2id("RP_2G0"), OC_UNKNOWN);
	EXPECT(daos_oclass_name2id("EC_3P1G1"), OC_UNKNOWN);
	EXPECT(daos_oclass_name2id("RP_2G1"), 0x08000001);
	EXPECT(daos_oclass_name2id("EC_4P2GX"), 0x2300ffff);
	EXPECT(daos_oclass_name2id("RP_3GX"), 0x0900ffff);
	EXPECT(daos_oclass_name2id("SX"), 0x0100ffff);
	EXPECT(daos_oclass_name2id("S1"), 0x01000001);
	EXPECT(strcmp(d_errstr(-DER_NONEXIST), "DER_NONEXIST"), 0);
	refused_by_the_call(dfs, object);
	refused_by_the_event(dfs, object);
	/* What is still open is closed. */
	OK(daos_fini());
	EXPECT(dfs_release(object), EIO);
}

/* A child that comes after daos_init begins anew, and leaves its parent alone. */
static void
forked(void)
{
	daos_handle_t handle;
	pid_t	      child;
	int	      status;

	OK(daos_init());
	OK(daos_pool_connect(pool, NULL, DAOS_PC_RW, &handle, NULL, NULL));
	child = fork();
	if (child == 0) {
		EXPECT(daos_pool_query(handle, NULL, NULL, NULL, NULL), -DER_UNINIT);
		OK(daos_init());
		OK(daos_pool_connect(pool, NULL, DAOS_PC_RW, &handle, NULL, NULL));
		OK(daos_pool_disconnect(handle, NULL));
		OK(daos_fini());
		_exit(0);
	}
	CHECK(waitpid(child, &status, 0) == child);
	OK(status);
	OK(daos_pool_query(handle, NULL, NULL, NULL, NULL));
	OK(daos_pool_disconnect(handle, NULL));
	OK(daos_fini());
}

/* One process of four is killed while all write. The others go on, and the container can be destroyed. */
static void
write_on(void)
{
	struct session session = {0};
	dfs_obj_t     *file;
	daos_size_t    bytes;
	char	       name[32], *buffer = malloc(1 << 20);

	begin(&session, pool, "wrong");
	snprintf(name, sizeof(name), "killed.%d", rank);
	OK(dfs_open(session.dfs, NULL, name, S_IFREG | 0644, O_CREAT | O_RDWR, 0, 0, NULL, &file));
	for (int i = 0; i < 40; i++) {
		LIST(list, piece, buffer, 1 << 20);
		fill(buffer, 1 << 20, (uint64_t)i << 20, rank);
		OK(dfs_write(session.dfs, file, &list, (uint64_t)i << 20, NULL));
		if (rank == 2 && i == 10) {
			shared->length = 1;
			raise(SIGKILL);
		}
		OK(dfs_read(session.dfs, file, &list, (uint64_t)i << 20, &bytes, NULL));
		CHECK(bytes == 1 << 20 && is_filled(buffer, 1 << 20, (uint64_t)i << 20, rank));
	}
	OK(dfs_release(file));
	OK(daos_fini());
	_exit(7);
}

static int
one_of_four_is_killed(void)
{
	pid_t processes[RANKS];
	int   killed = 0, well = 0, status;

	pthread_barrierattr_t attributes;

	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	pthread_barrierattr_init(&attributes);
	pthread_barrierattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
	OK(pthread_barrier_init(&shared->barrier, &attributes, RANKS));
	for (int i = 0; i < RANKS; i++) {
		processes[i] = fork();
		if (processes[i] == 0) {
			rank = i;
			alarm(120);
			write_on();
		}
	}
	for (int i = 0; i < RANKS; i++) {
		CHECK(waitpid(processes[i], &status, 0) == processes[i]);
		killed += WIFSIGNALED(status);
		well += WIFEXITED(status) && WEXITSTATUS(status) == 7;
	}
	return killed == 1 && well == RANKS - 1;
}

int
main(int argc, char **argv)
{
	CHECK(argc == 2);
	pool = argv[1];
	before_and_after();
	wrong_arguments();
	forked();
	again_and_again();
	CHECK(one_of_four_is_killed());
	destroy(pool, "wrong");
	printf("wrong: every wrong call was refused; a fork and a killed process harmed nobody\n");
	return 0;
}
