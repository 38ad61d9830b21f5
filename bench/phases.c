/* The calls of wire.py through the C interface, one at a time.
 *
 *   phases POOL CONTAINER
 *
 * Each line of the input is "KIND BYTES COUNT". The answer is the median and the mean of those calls, in microseconds.
 * It uses only calls that the original DAOS has, too. */
#define _GNU_SOURCE
#include <daos.h>
#include <daos_fs.h>
#include <err.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define CHECK(call) do { int code = (call); if (code) errx(1, "%s: %d", #call, code); } while (0)

enum { BYTES_MAX = 1 << 20, COUNT_MAX = 1 << 20, DEPTH = 32 };

static dfs_t *files;
static dfs_obj_t *large;
static daos_handle_t values, queue;
static char data[BYTES_MAX] __attribute__((aligned(4096))), name[32];
static size_t bytes, count, number;

static double microseconds(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

static void write_at(dfs_obj_t *file, size_t offset)
{
	d_sg_list_t list = {.sg_nr = 1, .sg_iovs = &(d_iov_t){data, bytes, bytes}};
	CHECK(dfs_write(files, file, &list, offset, NULL));
}

static void read_at(dfs_obj_t *file, size_t offset)
{
	d_sg_list_t list = {.sg_nr = 1, .sg_iovs = &(d_iov_t){data, bytes, bytes}};
	daos_size_t got;
	CHECK(dfs_read(files, file, &list, offset, &got, NULL));
	CHECK(got != bytes);
}

static void with_file(int flags, void (*transfer)(dfs_obj_t *, size_t))
{
	dfs_obj_t *file;
	CHECK(dfs_open(files, NULL, name, S_IFREG | 0644, flags, 0, 0, NULL, &file));
	if (bytes > 0)
		transfer(file, 0);
	CHECK(dfs_release(file));
}

static void put_key(const char *key, daos_event_t *event) { CHECK(daos_kv_put(values, DAOS_TX_NONE, 0, key, bytes, data, event)); }

static void get_key(const char *key, daos_event_t *event)
{
	static daos_size_t size;
	size = bytes;
	CHECK(daos_kv_get(values, DAOS_TX_NONE, 0, key, &size, data, event));
}

/* Begins a call. With DEPTH under way it first waits for one, and the last call waits for all. */
static void in_flight(void (*call)(const char *, daos_event_t *))
{
	static daos_event_t events[DEPTH];
	static char keys[DEPTH][sizeof name];
	daos_event_t *event = &events[number % DEPTH];
	if (number < DEPTH)
		CHECK(daos_event_init(event, queue, NULL));
	else
		CHECK(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &event) != 1 || event->ev_error);
	call(strcpy(keys[event - events], name), event);
	for (int left = number + 1 == count ? DEPTH : 0; left > 0; left--) {
		CHECK(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &event) != 1 || event->ev_error);
		CHECK(daos_event_fini(event));
	}
}

static void put(void) { put_key(name, NULL); }
static void get(void) { get_key(name, NULL); }
static void puts_at_once(void) { in_flight(put_key); }
static void gets_at_once(void) { in_flight(get_key); }
static void write_next(void) { write_at(large, number * bytes); }
static void read_next(void) { read_at(large, number * bytes); }
static void write_random(void) { write_at(large, number * 7919 % count * bytes); }
static void read_random(void) { read_at(large, number * 7919 % count * bytes); }
static void create(void) { with_file(O_RDWR | O_CREAT, write_at); }
static void open_and_read(void) { with_file(O_RDONLY, read_at); }
static void look_up(void) { CHECK(dfs_stat(files, NULL, name, &(struct stat){0})); }
static void remove_file(void) { CHECK(dfs_remove(files, NULL, name, false, NULL)); }

static const struct kind {
	const char *name;
	void (*call)(void);
} KINDS[] = {
	{"put", put}, {"get", get}, {"put-32", puts_at_once}, {"get-32", gets_at_once},
	{"write", write_next}, {"read", read_next}, {"random-write", write_random}, {"random-read", read_random},
	{"create", create}, {"open-read", open_and_read}, {"stat", look_up}, {"remove", remove_file}, {NULL, NULL},
};

static int ascending(const void *one, const void *other) { return (*(double *)one > *(double *)other) - (*(double *)one < *(double *)other); }

static void measure(const struct kind *kind)
{
	static double times[COUNT_MAX];
	snprintf(name, sizeof name, "large.%zu", bytes);
	CHECK(dfs_open(files, NULL, name, S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &large));
	double begun = microseconds(), last = begun;
	for (number = 0; number < count; number++) {
		snprintf(name, sizeof name, "%zu.%zu", bytes, number);
		kind->call();
		double now = microseconds();
		times[number] = now - last;
		last = now;
	}
	CHECK(dfs_release(large));
	qsort(times, count, sizeof *times, ascending);
	printf("%f %f\n", times[count / 2], (last - begun) / count);
	fflush(stdout);
}

int main(int argc, char **argv)
{
	daos_handle_t pool, container;
	daos_obj_id_t id = {.lo = 1};
	if (argc != 3)
		errx(2, "usage: phases POOL CONTAINER");
	CHECK(daos_init());
	CHECK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &pool, NULL, NULL));
	CHECK(daos_cont_open(pool, argv[2], DAOS_COO_RW, &container, NULL, NULL));
	CHECK(dfs_mount(pool, container, O_RDWR, &files));
	CHECK(daos_obj_generate_oid(container, &id, DAOS_OT_KV_HASHED, OC_S1, 0, 0));
	CHECK(daos_kv_open(container, id, DAOS_OO_RW, &values, NULL));
	CHECK(daos_eq_create(&queue));
	memset(data, 7, sizeof data);
	for (char word[16]; scanf("%15s %zu %zu", word, &bytes, &count) == 3;) {
		const struct kind *kind = KINDS;
		while (kind->name && strcmp(kind->name, word) != 0)
			kind++;
		if (!kind->name || bytes > BYTES_MAX || count < DEPTH || count > COUNT_MAX)
			errx(2, "cannot measure \"%s %zu %zu\"", word, bytes, count);
		measure(kind);
	}
	CHECK(daos_eq_destroy(queue, 0));
	CHECK(daos_kv_close(values, NULL));
	CHECK(dfs_umount(files));
	CHECK(daos_cont_close(container, NULL));
	CHECK(daos_pool_disconnect(pool, NULL));
	return daos_fini() != 0;
}
