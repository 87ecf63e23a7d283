//! Proves that CUDA works for this process, with its user and its sandbox. NVML can work where CUDA does not: it needs
//! neither `nvidia-uvm` nor a context.

#[cfg(feature = "nvidia")]
mod cuda;

/// Each message reads "cause; fix". The agent splits it there, into the detail and the advice of a fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelfTestError {
    #[error("this build of Rhumb lacks the feature `gpu`; use a build with the default features")]
    NoFeature,
    #[error(
        "cannot load libcuda.so.1; install the NVIDIA driver's CUDA library, or give the container the capability \
         `compute`"
    )]
    NoLibrary,
    #[error("libcuda lacks a function of CUDA 12; upgrade the NVIDIA driver")]
    OldLibrary,
    #[error("CUDA does not list {uuid}; check CUDA_VISIBLE_DEVICES, and that `nvidia-smi -L` lists it")]
    NotFound { uuid: String },
    #[error("cannot {step}: {error}; {fix}")]
    Cuda { step: &'static str, error: String, fix: &'static str },
    #[error("the GPU computed a wrong result in {wrong} of {all} values; replace the GPU")]
    WrongResult { wrong: usize, all: usize },
}

/// Allocates memory on the GPU, runs a small kernel, and checks its result. It can hang or crash in the driver, so call
/// it only in a process of its own.
#[cfg(feature = "nvidia")]
pub fn self_test(uuid: &str) -> Result<(), SelfTestError> {
    // SAFETY: This loads the driver's library, whose initializers have no preconditions.
    if !unsafe { cudarc::driver::sys::is_culib_present() } {
        return Err(SelfTestError::NoLibrary);
    }
    // cudarc looks for each function at its first call, and panics if it is missing.
    std::panic::catch_unwind(|| cuda::test(uuid)).unwrap_or(Err(SelfTestError::OldLibrary))
}

#[cfg(not(feature = "nvidia"))]
pub fn self_test(_uuid: &str) -> Result<(), SelfTestError> {
    Err(SelfTestError::NoFeature)
}
