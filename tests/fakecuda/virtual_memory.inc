/* The part of libcuda.c for cuMemCreate and its relatives. An allocation is a memfd, whose name
 * tells another process its kind and its GPU. */

#define VMM_NAME "fake-vmm-"

static struct allocation {
    unsigned handles, mappings; /* both 0: unused */
    int fd, gpu;                /* an imported one has no descriptor after its last handle */
    size_t bytes;
    bool exportable, imported;
} allocations[MAPPINGS_MAX];

static struct reservation {
    char *address;
    size_t bytes; /* 0: unused */
} reservations[MAPPINGS_MAX];

static CUmemGenericAllocationHandle handle_of(const struct allocation *a) {
    return (CUmemGenericAllocationHandle)(a - allocations) + 1;
}

static struct allocation *allocation_of(CUmemGenericAllocationHandle handle) {
    require(handle - 1 < MAPPINGS_MAX && allocations[handle - 1].handles > 0, "a valid handle");
    return &allocations[handle - 1];
}

static CUmemGenericAllocationHandle add_allocation(struct allocation value) {
    struct allocation *a = allocations;

    while (a->handles > 0 || a->mappings > 0) {
        require(++a < allocations + MAPPINGS_MAX, "release what is not needed");
    }
    *a = value;
    a->handles = 1;
    return handle_of(a);
}

static void close_if_unused(struct allocation *a) {
    if (a->fd >= 0 && a->handles == 0 && (a->imported || a->mappings == 0)) {
        require(close(a->fd) == 0, "close no descriptor of the driver");
        a->fd = -1;
    }
}

static struct reservation *reservation_of(CUdeviceptr address, size_t bytes) {
    for (struct reservation *r = reservations; r < reservations + MAPPINGS_MAX; r++) {
        size_t offset = address - (CUdeviceptr)r->address;

        if (offset < r->bytes && bytes <= r->bytes - offset) {
            return r;
        }
    }
    return NULL;
}

CUresult cuMemGetAllocationGranularity(size_t *granularity, const CUmemAllocationProp *prop,
                                       CUmemAllocationGranularity_flags option) {
    BEGIN();

    *granularity = CHUNK_BYTES;
    return prop != NULL && option == 0 ? CUDA_SUCCESS : CUDA_ERROR_INVALID_VALUE;
}

CUresult cuMemCreate(CUmemGenericAllocationHandle *handle, size_t size,
                     const CUmemAllocationProp *prop, unsigned long long flags) {
    BEGIN();
    bool exportable = prop->requestedHandleTypes == CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR;
    char name[32];

    if (flags != 0 || size == 0 || size % CHUNK_BYTES != 0 ||
        prop->type != CU_MEM_ALLOCATION_TYPE_PINNED ||
        prop->location.type != CU_MEM_LOCATION_TYPE_DEVICE || prop->location.id >= gpu_count) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    if (exportable && (is_set("no-descriptors") || is_set("wsl"))) {
        return CUDA_ERROR_NOT_SUPPORTED;
    }
    int gpu = contexts[prop->location.id].gpu;
    (void)snprintf(name, sizeof name, VMM_NAME "%d", gpu);
    int fd = memfd_create(name, MFD_CLOEXEC);
    require(fd >= 0 && ftruncate(fd, (off_t)size) == 0, "a memfd");
    *handle = add_allocation(
        (struct allocation){.fd = fd, .gpu = gpu, .bytes = size, .exportable = exportable});
    return CUDA_SUCCESS;
}

CUresult cuMemRelease(CUmemGenericAllocationHandle handle) {
    BEGIN();
    struct allocation *a = allocation_of(handle);

    a->handles--;
    close_if_unused(a);
    return CUDA_SUCCESS;
}

CUresult cuMemAddressReserve(CUdeviceptr *ptr, size_t size, size_t alignment, CUdeviceptr addr,
                             unsigned long long flags) {
    BEGIN();
    struct reservation *r = reservations;

    require(alignment == 0 && addr == 0, "hints are not imitated");
    if (flags != 0 || size == 0 || size % (size_t)getpagesize() != 0) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    char *address = mmap(NULL, size, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (address == MAP_FAILED) {
        return CUDA_ERROR_OUT_OF_MEMORY;
    }
    while (r->bytes > 0) {
        require(++r < reservations + MAPPINGS_MAX, "free what is not needed");
    }
    *r = (struct reservation){address, size};
    *ptr = (CUdeviceptr)address;
    report("reserve\n");
    return CUDA_SUCCESS;
}

CUresult cuMemAddressFree(CUdeviceptr ptr, size_t size) {
    BEGIN();
    struct reservation *r = reservation_of(ptr, size);

    require(r != NULL && r->bytes == size && find(ptr, 0, false) == NULL &&
                munmap(r->address, size) == 0,
            "free a whole reservation without mappings");
    r->bytes = 0;
    report("unreserve\n");
    return CUDA_SUCCESS;
}

CUresult cuMemMap(CUdeviceptr ptr, size_t size, size_t offset, CUmemGenericAllocationHandle handle,
                  unsigned long long flags) {
    BEGIN();
    struct allocation *a = allocation_of(handle);
    const struct reservation *r = reservation_of(ptr, size);

    if (r == NULL || offset != 0 || flags != 0 || size != a->bytes || find(ptr, 0, false) != NULL) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    char *address = r->address + (ptr - (CUdeviceptr)r->address);
    char *data = mmap(NULL, size, PROT_NONE, MAP_SHARED, a->fd, 0); /* until cuMemSetAccess */
    if (is_set("host-access")) {
        address = mmap(address, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, a->fd, 0);
    }
    require(data != MAP_FAILED && address != MAP_FAILED, "enough memory");
    (void)add((struct mapping){.kind = MAPPED,
                               .address = address,
                               .data = data,
                               .bytes = size,
                               .handle = {.gpu = a->gpu},
                               .allocation = a});
    a->mappings++;
    report("%s", a->imported ? "open\n" : "");
    return CUDA_SUCCESS;
}

CUresult cuMemSetAccess(CUdeviceptr ptr, size_t size, const CUmemAccessDesc *desc, size_t count) {
    BEGIN();
    const struct mapping *m;

    require(count == 1 && desc->location.type == CU_MEM_LOCATION_TYPE_DEVICE &&
                desc->location.id < gpu_count && desc->flags == CU_MEM_ACCESS_FLAGS_PROT_READWRITE,
            "full access for one GPU");
    for (size_t at = 0; at < size; at += m->bytes) {
        m = find(ptr + at, 0, false);
        if (m == NULL || m->kind != MAPPED || contexts[desc->location.id].gpu != m->handle.gpu) {
            return CUDA_ERROR_INVALID_VALUE;
        }
        require(mprotect(m->data, m->bytes, PROT_READ | PROT_WRITE) == 0, "a valid mapping");
    }
    return CUDA_SUCCESS;
}

CUresult cuMemUnmap(CUdeviceptr ptr, size_t size) {
    BEGIN();
    struct mapping *m = find(ptr, size, false);

    require(m != NULL && m->kind == MAPPED && m->bytes == size, "unmap a whole mapping");
    require(mmap(m->address, size, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) !=
                MAP_FAILED,
            "enough memory");
    unmap(m);
    m->allocation->mappings--;
    close_if_unused(m->allocation);
    report("%s", m->allocation->imported ? "close\n" : "");
    return CUDA_SUCCESS;
}

CUresult cuMemRetainAllocationHandle(CUmemGenericAllocationHandle *handle, void *addr) {
    ENTER();
    const struct mapping *m = find((CUdeviceptr)addr, 0, false);

    if (m == NULL || m->kind != MAPPED) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    m->allocation->handles++;
    *handle = handle_of(m->allocation);
    return CUDA_SUCCESS;
}

CUresult cuMemExportToShareableHandle(void *shareableHandle, CUmemGenericAllocationHandle handle,
                                      CUmemAllocationHandleType handleType,
                                      unsigned long long flags) {
    ENTER();
    const struct allocation *a = allocation_of(handle);

    if (handleType != CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR || flags != 0 || !a->exportable ||
        is_set("no-export")) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    int fd = fcntl(a->fd, F_DUPFD, 0);
    *(int *)shareableHandle = fd;
    return fd >= 0 ? CUDA_SUCCESS : CUDA_ERROR_OPERATING_SYSTEM;
}

CUresult cuMemImportFromShareableHandle(CUmemGenericAllocationHandle *handle, void *osHandle,
                                        CUmemAllocationHandleType shHandleType) {
    static const char prefix[] = "/memfd:" VMM_NAME;
    ENTER();
    int fd = (int)(intptr_t)osHandle;
    char path[64], name[64] = "";
    struct stat st;

    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    if (shHandleType != CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR ||
        readlink(path, name, sizeof name - 1) < 0 ||
        strncmp(name, prefix, sizeof prefix - 1) != 0 || fstat(fd, &st) != 0) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    if (is_set("no-import") || is_set("no-descriptors")) {
        return CUDA_ERROR_NOT_SUPPORTED;
    }
    if ((fd = fcntl(fd, F_DUPFD_CLOEXEC, 0)) < 0) {
        return CUDA_ERROR_OPERATING_SYSTEM;
    }
    *handle = add_allocation((struct allocation){.fd = fd,
                                                 .gpu = name[sizeof prefix - 1] - '0',
                                                 .bytes = (size_t)st.st_size,
                                                 .imported = true});
    return CUDA_SUCCESS;
}
