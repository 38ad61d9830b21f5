/* Large reads and writes, whose memory the library borrows. lending POOL CONTAINER ends|late ENGINE|fork|busy CALLERS */
#include <dirent.h>

#include "objects.h"

#define BYTES (3 * MIB + 12345)
#define GUARD 0xa5

static dfs_obj_t *file;
static daos_size_t got;

static void
open_file(char **argv)
{
	OK(daos_init());
	OK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, argv[2], DAOS_COO_RW, &session.container, NULL, NULL));
	OK(dfs_mount(session.pool, session.container, O_RDWR, &session.dfs));
	OK(dfs_open(session.dfs, NULL, "file", S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &file));
}

static unsigned char *
memory_of(size_t bytes, int byte)
{
	void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(memory != MAP_FAILED);
	return memset(memory, byte, bytes);
}

static int
move(int writes, void *memory, size_t bytes, size_t offset, daos_size_t *read)
{
	d_iov_t	    piece = {memory, bytes, bytes};
	d_sg_list_t list = {.sg_nr = 1, .sg_iovs = &piece};

	return writes ? dfs_write(session.dfs, file, &list, offset, NULL) : dfs_read(session.dfs, file, &list, offset, read, NULL);
}

static int
is_all(const unsigned char *memory, size_t bytes, int byte)
{
	return bytes == 0 || (memory[0] == byte && memcmp(memory, memory + 1, bytes - 1) == 0);
}

/* Reads twice, because the first read tells how far the memory may be lent. Nothing around the file's bytes changes. */
static void
expect_content(const unsigned char *wanted, size_t size)
{
	for (int round = 0; round < 2; round++) {
		unsigned char *room = memory_of(8 * MIB, GUARD);

		OK(move(0, room + 1, 8 * MIB - 1, 0, &got));
		EXPECT(got, size);
		CHECK(room[0] == GUARD && memcmp(room + 1, wanted, size) == 0);
		CHECK(is_all(room + 1 + size, 8 * MIB - 1 - size, GUARD));
		OK(munmap(room, 8 * MIB));
	}
}

/* Reads that are under way at once fill the same memory, as those of a benchmark may. */
static void
share_memory(void)
{
	static daos_event_t events[3];
	static daos_size_t  read[3];
	d_iov_t		    piece = {memory_of(MIB / 2, 0), MIB / 2, MIB / 2};
	d_sg_list_t	    list = {.sg_nr = 1, .sg_iovs = &piece};
	bool		    is_done;

	for (int round = 0; round < 40; round++) {
		for (int i = 0; i < 3; i++) {
			OK(daos_event_init(&events[i], DAOS_HDL_INVAL, NULL));
			OK(dfs_read(session.dfs, file, &list, i * MIB + 5000, &read[i], &events[i]));
		}
		for (int i = 0; i < 3; i++) {
			OK(daos_event_test(&events[i], DAOS_EQ_WAIT, &is_done));
			OK(events[i].ev_error);
			OK(daos_event_fini(&events[i]));
		}
	}
}

static void
ends(void)
{
	unsigned char *data = memory_of(6 * MIB, 0);
	dfs_obj_t     *again;

	for (size_t at = 0; at < BYTES; at++)
		data[at] = at % 251;
	OK(mprotect(data, 6 * MIB, PROT_READ));
	OK(move(1, data, BYTES, 0, NULL));
	expect_content(data, BYTES);
	share_memory();
	/* A hole reads as zeros. */
	OK(dfs_punch(session.dfs, file, 6 * MIB, DFS_MAX_FSIZE));
	expect_content(data, 6 * MIB);
	OK(dfs_punch(session.dfs, file, MIB + 7, DFS_MAX_FSIZE));
	expect_content(data, MIB + 7);
	OK(dfs_open(session.dfs, NULL, "file", S_IFREG, O_RDWR | O_TRUNC, 0, 0, NULL, &again));
	expect_content(data, 0);
	OK(dfs_release(again));
}

/* The engine stands still until a call has timed out. Then it serves the request, and must not reach the memory. */
static void
late(pid_t engine)
{
	unsigned char *data = memory_of(MIB, 1);

	OK(move(1, data, MIB, MIB, NULL));
	for (int writes = 0; writes < 2; writes++) {
		unsigned char *memory = memory_of(MIB, 2);
		int	       result;

		OK(move(0, data, MIB, MIB, &got));
		OK(kill(engine, SIGSTOP));
		usleep(200000);
		result = move(writes, memory, MIB, MIB, &got);
		CHECK(result != 0 && is_all(memory, MIB, writes ? 2 : 0));
		/* As good as unmapped, and no later mapping gets its address. */
		OK(mprotect(memory, MIB, PROT_NONE));
		OK(kill(engine, SIGCONT));
		for (int tries = 0; move(0, data, MIB, MIB, &got) != 0; tries++)
			CHECK(tries < 60);
		CHECK(got == MIB && is_all(data, MIB, 1));
	}
}

static int
entries(const char *path)
{
	DIR *folder = opendir(path);
	int  count = 0;

	while (readdir(folder) != NULL)
		count++;
	closedir(folder);
	return count;
}

/* A child begins anew while its parent has calls under way. Those end with daos_fini, which leaves no thread or descriptor. */
static void
forked(char **argv)
{
	static daos_event_t events[8];
	static d_iov_t	    piece;
	static d_sg_list_t  list = {.sg_nr = 1, .sg_iovs = &piece};
	int		    threads, descriptors, status;
	pid_t		    child;

	/* What libraries open once stays. */
	OK(daos_fini());
	threads = entries("/proc/self/task"), descriptors = entries("/proc/self/fd");
	open_file(argv);
	d_iov_set(&piece, memory_of(MIB, 3), MIB);
	OK(move(1, piece.iov_buf, MIB, MIB, NULL));
	EXPECT(entries("/proc/self/task"), threads + 1 + atoi(getenv("DAOS_DATA_THREADS")));
	for (int i = 0; i < 8; i++) {
		OK(daos_event_init(&events[i], DAOS_HDL_INVAL, NULL));
		OK(dfs_write(session.dfs, file, &list, (2 + i) * MIB, &events[i]));
	}
	child = fork();
	if (child == 0) {
		unsigned char *room = memory_of(MIB, GUARD);

		open_file(argv);
		OK(move(0, room, MIB, MIB, &got));
		CHECK(got == MIB && is_all(room, MIB, 3));
		_exit(daos_fini() != 0);
	}
	OK(daos_fini());
	CHECK(waitpid(child, &status, 0) == child && status == 0);
	/* A thread that was joined stays in the list for a moment. */
	for (int tries = 0; entries("/proc/self/task") != threads; tries++)
		CHECK(tries < 6000 && usleep(10000) == 0);
	EXPECT(entries("/proc/self/fd"), descriptors);
	open_file(argv);
	OK(move(0, piece.iov_buf, MIB, 9 * MIB, &got));
	CHECK(got == MIB && is_all(piece.iov_buf, MIB, 3));
}

/* Reads holes until it is killed. That is much work for the client, and little for the engine. */
static void *
busy(void *unused)
{
	unsigned char *room = memory_of(16 * MIB, 0);
	daos_size_t    read;

	for (;;) {
		OK(move(0, room, 16 * MIB, MIB, &read));
		puts("read");
	}
	return unused;
}

int
main(int argc, char **argv)
{
	pthread_t thread;

	CHECK(argc >= 4);
	alarm(600);
	open_file(argv);
	if (strcmp(argv[3], "ends") == 0)
		ends();
	else if (strcmp(argv[3], "late") == 0)
		late(atoi(argv[4]));
	else if (strcmp(argv[3], "fork") == 0)
		forked(argv);
	else {
		OK(dfs_punch(session.dfs, file, 64 * MIB, DFS_MAX_FSIZE));
		for (int i = 1; i < atoi(argv[4]); i++)
			OK(pthread_create(&thread, NULL, busy, NULL));
		busy(NULL);
	}
	return daos_fini() != 0;
}
