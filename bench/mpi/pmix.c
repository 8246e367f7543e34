/* As pmi.c, by PMIx. */
#include <pmix.h>

static void check(pmix_status_t status)
{
    if (status != PMIX_SUCCESS)
        exit(1);
}

int main(void)
{
    pmix_proc_t me, other;
    pmix_value_t *size, *got;
    pmix_info_t collect = {.key = PMIX_COLLECT_DATA, .value = {.type = PMIX_BOOL, .data.flag = true}};
    check(PMIx_Init(&me, NULL, 0));
    other = me;
    other.rank = PMIX_RANK_WILDCARD;
    check(PMIx_Get(&other, PMIX_JOB_SIZE, NULL, 0, &size));
    check(PMIx_Put(PMIX_GLOBAL, "k", &(pmix_value_t){.type = PMIX_UINT32, .data.uint32 = me.rank}));
    check(PMIx_Commit());
    check(PMIx_Fence(&other, 1, &collect, 1));
    for (other.rank = 0; other.rank < size->data.uint32; other.rank++) {
        check(PMIx_Get(&other, "k", NULL, 0, &got));
        if (got->data.uint32 != other.rank)
            return 1;
    }
    check(PMIx_Fence(NULL, 0, NULL, 0));
    check(PMIx_Finalize(NULL, 0));
    return 0;
}
