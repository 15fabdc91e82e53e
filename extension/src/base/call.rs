//! The call of one of the library's functions.

use std::marker::PhantomData;

use pgrx::callconv::{Arg, ArgAbi};
use pgrx::pg_sys::{self, FunctionCallInfo, FunctionCallInfoBaseData};
use pgrx::pgrx_sql_entity_graph::metadata::{
    ArgumentError, ReturnsError, ReturnsRef, SqlMappingRef, SqlTranslatable, TypeOrigin,
};

/// A call that Postgres is making now. A `#[pg_extern]` function gets it as an additional argument, which SQL does not see.
#[derive(Clone, Copy)]
pub struct Call<'a>(FunctionCallInfo, PhantomData<&'a FunctionCallInfoBaseData>);

impl Call<'_> {
    /// # Safety
    /// Postgres has passed `call` to a function of the library, and the result does not outlive that function.
    pub unsafe fn new(call: FunctionCallInfo) -> Self {
        Self(call, PhantomData)
    }

    pub fn as_ptr(self) -> FunctionCallInfo {
        self.0
    }

    /// Returns the schema of the called function, which is that of the extension.
    pub fn schema(self) -> pg_sys::Oid {
        // SAFETY: the call is valid, and has its function.
        unsafe { pg_sys::get_func_namespace((*(*self.0).flinfo).fn_oid) }
    }
}

// SAFETY: a `Call` is passed in the same way as the `FunctionCallInfo` that it wraps.
unsafe impl<'a> ArgAbi<'a> for Call<'a> {
    unsafe fn unbox_arg_unchecked(argument: Arg<'_, 'a>) -> Self {
        // SAFETY: pgrx passes the running call, and its lifetime.
        unsafe { Self::new(FunctionCallInfo::unbox_arg_unchecked(argument)) }
    }

    fn is_virtual_arg() -> bool {
        true
    }
}

// SAFETY: like the `FunctionCallInfo` that it wraps, a `Call` is not an argument in SQL.
unsafe impl SqlTranslatable for Call<'_> {
    const TYPE_IDENT: &'static str = FunctionCallInfoBaseData::TYPE_IDENT;
    const TYPE_ORIGIN: TypeOrigin = FunctionCallInfoBaseData::TYPE_ORIGIN;
    const ARGUMENT_SQL: Result<SqlMappingRef, ArgumentError> =
        FunctionCallInfoBaseData::ARGUMENT_SQL;
    const RETURN_SQL: Result<ReturnsRef, ReturnsError> = FunctionCallInfoBaseData::RETURN_SQL;
}
