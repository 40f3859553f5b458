/* The part of libcuda.c that captures and replays kernels. They take time, but compute nothing. */

#define KERNEL_NS           2000ul
#define THREAD_BYTES        16ul
#define KERNEL_BYTES_PER_NS 2000ul

struct CUmod_st {
    char *text;
};

struct CUgraph_st {
    unsigned long duration_ns;
};

struct CUgraphExec_st {
    unsigned long duration_ns;
};

CUresult cuModuleLoadData(CUmodule *module, const void *image) {
    ENTER();

    if (is_set("no-jit")) {
        return CUDA_ERROR_JIT_COMPILER_NOT_FOUND;
    }
    require((*module = malloc(sizeof **module)) != NULL, "enough memory");
    require(((*module)->text = strdup(image)) != NULL, "enough memory");
    return CUDA_SUCCESS;
}

CUresult cuModuleUnload(CUmodule hmod) {
    BEGIN();

    free(hmod->text);
    free(hmod);
    return CUDA_SUCCESS;
}

CUresult cuModuleGetFunction(CUfunction *hfunc, CUmodule hmod, const char *name) {
    ENTER();
    char entry[128];

    (void)snprintf(entry, sizeof entry, ".entry %s(", name);
    *hfunc = (CUfunction)strstr(hmod->text, entry);
    return *hfunc != NULL ? CUDA_SUCCESS : CUDA_ERROR_NOT_FOUND;
}

CUresult cuStreamBeginCapture(CUstream hStream, CUstreamCaptureMode mode) {
    ENTER();
    CUstream s = resolve(hStream);

    require(s != &current()->legacy && s->capture == NULL, "capture an own stream, once");
    require(mode == CU_STREAM_CAPTURE_MODE_THREAD_LOCAL, "a capture must not stop other threads");
    require((s->capture = calloc(1, sizeof *s->capture)) != NULL, "enough memory");
    return CUDA_SUCCESS;
}

/* A kernel's first parameter is the memory of its threads, which have THREAD_BYTES each. */
CUresult cuLaunchKernel(CUfunction f, unsigned int gridDimX, unsigned int gridDimY,
                        unsigned int gridDimZ, unsigned int blockDimX, unsigned int blockDimY,
                        unsigned int blockDimZ, unsigned int sharedMemBytes, CUstream hStream,
                        void **kernelParams, void **extra) {
    ENTER();
    CUgraph graph = resolve(hStream)->capture;
    size_t threads = (size_t)blockDimX * blockDimY * blockDimZ;
    size_t bytes = THREAD_BYTES * threads * gridDimX * gridDimY * gridDimZ;

    require(graph != NULL, "kernels are imitated only in graphs");
    require(f != NULL && bytes > 0 && threads <= 1024 && sharedMemBytes == 0 && extra == NULL,
            "the arguments of a kernel");
    CUdeviceptr memory = *(const CUdeviceptr *)kernelParams[0];
    require(memory % THREAD_BYTES == 0 && find(memory, bytes, false) != NULL,
            "a kernel stays within its memory");
    graph->duration_ns += KERNEL_NS + bytes / KERNEL_BYTES_PER_NS;
    return CUDA_SUCCESS;
}

CUresult cuStreamEndCapture(CUstream hStream, CUgraph *phGraph) {
    ENTER();
    CUstream s = resolve(hStream);

    require(s->capture != NULL, "end only a capture that has begun");
    *phGraph = s->capture;
    s->capture = NULL;
    return CUDA_SUCCESS;
}

CUresult cuGraphDestroy(CUgraph hGraph) {
    BEGIN();

    free(hGraph);
    return CUDA_SUCCESS;
}

CUresult cuGraphInstantiateWithFlags(CUgraphExec *phGraphExec, CUgraph hGraph,
                                     unsigned long long flags) {
    ENTER();

    require(flags == 0, "no flags are imitated");
    require((*phGraphExec = malloc(sizeof **phGraphExec)) != NULL, "enough memory");
    (*phGraphExec)->duration_ns = hGraph->duration_ns;
    return CUDA_SUCCESS;
}

CUresult cuGraphExecDestroy(CUgraphExec hGraphExec) {
    BEGIN();

    free(hGraphExec);
    return CUDA_SUCCESS;
}

CUresult cuGraphLaunch(CUgraphExec hGraphExec, CUstream hStream) {
    ENTER();
    CUstream s = resolve(hStream);
    unsigned long duration_ns = hGraphExec->duration_ns, start_ns = now_ns();

    if (is_set("time-sliced")) {
        duration_ns *= 2;
    }
    s->end_ns = (s->end_ns > start_ns ? s->end_ns : start_ns) + duration_ns;
    s->kernels_ns += duration_ns;
    return CUDA_SUCCESS;
}

/* Only kernels count, so the result does not depend on the host's load. */
CUresult cuEventElapsedTime(float *pMilliseconds, CUevent hStart, CUevent hEnd) {
    ENTER();

    if (!hStart->timed || !hEnd->timed || hStart->stream == NULL || hEnd->stream == NULL) {
        return CUDA_ERROR_INVALID_HANDLE;
    }
    if (now_ns() < hEnd->end_ns) {
        return CUDA_ERROR_NOT_READY;
    }
    *pMilliseconds = (float)(hEnd->kernels_ns - hStart->kernels_ns) / 1e6F;
    return CUDA_SUCCESS;
}
