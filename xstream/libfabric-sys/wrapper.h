/* Everything of libfabric that the fabric over it calls. The allow list in build.rs picks from it. */
#include <rdma/fabric.h>
#include <rdma/fi_cm.h>
#include <rdma/fi_domain.h>
#include <rdma/fi_endpoint.h>
#include <rdma/fi_eq.h>
#include <rdma/fi_errno.h>
#include <rdma/fi_rma.h>

/* libfabric 2 has moved `data_progress` into an anonymous union, for which bindgen makes up a name. */
static inline void daos_set_manual_progress(struct fi_domain_attr *domain)
{
    domain->control_progress = FI_PROGRESS_MANUAL;
    domain->data_progress = FI_PROGRESS_MANUAL;
}
