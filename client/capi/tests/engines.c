/* Prints what a pool query says of engines and repairs, as JSON. engines POOL */
#include "support.h"

int
main(int count, char **arguments)
{
	daos_pool_info_t   info = {.pi_bits = DPI_REBUILD_STATUS};
	daos_target_info_t target;
	daos_handle_t	   pool;
	d_rank_list_t	  *ranks;

	CHECK(count == 2);
	OK(daos_init());
	OK(daos_pool_connect(arguments[1], NULL, DAOS_PC_RO, &pool, NULL, NULL));
	OK(daos_pool_query(pool, &ranks, &info, NULL, NULL));
	OK(daos_pool_query_target(pool, 0, 1, &target, NULL));
	printf("{\"disabled\": [");
	for (uint32_t i = 0; i < ranks->rl_nr; i++)
		printf("%s%u", i == 0 ? "" : ", ", ranks->rl_ranks[i]);
	printf("], \"targets\": %u, \"disabled_targets\": %u, \"second_is_up\": %d, \"is_degraded\": %d, \"is_repairing\": %d}\n",
	       info.pi_ntargets, info.pi_ndisabled, target.ta_state == DAOS_TS_UP_IN,
	       info.pi_rebuild_st.rs_flags & DAOS_RSF_DEGRADED, info.pi_rebuild_st.rs_state == DRS_IN_PROGRESS);
	d_rank_list_free(ranks);
	OK(daos_fini());
	return 0;
}
