/* The calls of src/bin/transfers.rs through the C interface: transfers POOL CONTAINER
 *
 * With a depth above 1 it uses events. One thread makes all calls.
 */
#include "../client/capi/tests/objects.h"

#include <daos_fs.h>
#include <fcntl.h>

#define DEPTH_MAX 64

struct call {
	daos_event_t event;
	d_iov_t	     piece;
	d_sg_list_t  list;
	daos_size_t  read;
};

static struct call calls[DEPTH_MAX];

/* The memory stays from one line to the next, so that only the first one pays for its pages. */
static void
prepare(struct call *call, size_t bytes)
{
	if (call->piece.iov_len != bytes) {
		free(call->piece.iov_buf);
		d_iov_set(&call->piece, memset(aligned_alloc(4096, bytes), 7, bytes), bytes);
	}
	call->list = (d_sg_list_t){.sg_nr = 1, .sg_iovs = &call->piece};
	call->read = bytes;
}

int
main(int argc, char **argv)
{
	CHECK(argc == 3);
	char	      kind[8];
	size_t	      bytes, count, depth, span;
	dfs_t	     *files;
	dfs_obj_t    *file;
	daos_handle_t queue;

	OK(daos_init());
	OK(daos_pool_connect(argv[1], NULL, DAOS_PC_RW, &session.pool, NULL, NULL));
	OK(daos_cont_open(session.pool, argv[2], DAOS_COO_RW, &session.container, NULL, NULL));
	OK(dfs_mount(session.pool, session.container, O_RDWR, &files));
	OK(dfs_open(files, NULL, "file", S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &file));
	OK(daos_eq_create(&queue));
	for (int i = 0; i < DEPTH_MAX; i++)
		OK(daos_event_init(&calls[i].event, queue, NULL));
	setlinebuf(stdout);
	puts("ready");
	while (scanf("%7s %zu %zu %zu %zu", kind, &bytes, &count, &depth, &span) == 5) {
		CHECK(depth <= DEPTH_MAX && depth <= count);
		for (size_t number = 0; number < count + depth; number++) {
			daos_event_t *event = &calls[number % depth].event;

			if (depth > 1 && number >= depth) {
				EXPECT(daos_eq_poll(queue, 1, DAOS_EQ_WAIT, 1, &event), 1);
				OK(event->ev_error);
			}
			struct call *call = (struct call *)event;

			CHECK(number < depth || call->read == bytes);
			if (number >= count)
				continue;
			prepare(call, bytes);
			event = depth > 1 ? event : NULL;
			if (strcmp(kind, "write") == 0)
				OK(dfs_write(files, file, &call->list, number * bytes % span, event));
			else
				OK(dfs_read(files, file, &call->list, number * bytes % span, &call->read, event));
		}
		puts("done");
	}
	return daos_fini() != 0;
}
